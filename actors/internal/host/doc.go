// Package host declares what a part outside package actors may know of its shard.
//
// Such a part holds no calls and no grains. It belongs to one activation, which it sees as a [Shard], and
// its methods run in the turns of that activation. A part that needs more declares an interface that
// embeds Shard. Package hosttest has a fake shard for the tests of a part.
//
// The package also has helpers that several parts share. [Ranges] scans many ranges of a shard. [ReadGrains] reads grains
// on any node, and [LogQuota] limits the log lines that an outage would cause for every message or task. Those two are
// tested through the runtime, in package grains; see its outage_log_test.go and cycle_test.go.
package host
