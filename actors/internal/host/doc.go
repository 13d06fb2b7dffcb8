// Package host declares what a part outside package actors may know of its shard.
//
// Such a part holds no calls and no grains. It belongs to one activation, which it sees as a [Shard], and
// its methods run in the turns of that activation. A part that needs more declares an interface that
// embeds Shard. Package hosttest has a fake shard for the tests of a part.
//
// # Reads of other grains
//
// [ReadGrains] sends the runtime's own reads to grains on any node.
//
// # Log quotas
//
// [LogQuota] limits the log lines that an outage would cause for every message or task.
package host
