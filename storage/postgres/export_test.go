package postgres

import (
	"context"
	"time"
)

// TakeoverDelay is how long a single node waits after an owner that did not shut down cleanly.
const TakeoverDelay = takeoverDelay

// RowLock is the lock that a commit takes.
const RowLock = rowLock

// WithRowLock returns o with a different lock on the shards' rows, and with a function that is
// called when a commit has locked those rows.
func WithRowLock(o Options, lock string, locked func()) Options {
	o.hooks.rowLock, o.hooks.locked = lock, locked
	return o
}

// WithSent returns o with a function that a commit calls after sending its statements and before
// reading the replies.
func WithSent(o Options, sent func()) Options {
	o.hooks.sent = sent
	return o
}

// WithReading returns o with a function that is called before each read round trip, with the
// number of callers that share the round trip.
func WithReading(o Options, reading func(callers int)) Options {
	o.hooks.reading = reading
	return o
}

// Waiting returns the number of callers that are waiting for a read round trip.
func Waiting(s *Store) int {
	s.lookups.mu.Lock()
	defer s.lookups.mu.Unlock()
	return len(s.lookups.waiting)
}

// CheckFacts runs the checks that every new connection must pass.
func CheckFacts(version int, standby bool, fsync, synchronous string) error {
	return facts{version: version, standby: standby, fsync: fsync, synchronous: synchronous}.check()
}

// Hasty returns o with short timeouts for tests.
func Hasty(o Options) Options {
	o.Patience, o.LockTimeout, o.LockWait = 500*time.Millisecond, 300*time.Millisecond, 300*time.Millisecond
	return o
}

// Setting returns the value of a setting in one of the store's sessions.
func Setting(ctx context.Context, s *Store, name string) (value string, err error) {
	err = s.pool.QueryRow(ctx, `SELECT current_setting($1)`, name).Scan(&value)
	return value, err
}
