// Package rounds counts the round trips and the syncs for which each operation waits. It has only tests.
//
// Real nodes run in a testing/synctest bubble, where processors are infinitely fast. Each operation is timed once with
// a slow network and once with slow disks, so its duration is a count. Waits that overlap count once.
//
// PostgreSQL cannot run in a bubble, so a model charges each call of the store what storage/postgres needs for it.
// TestRoundTripsOfQueries in internal/test/e2e counts on the wire to a real server.
package rounds
