// Package messaging has the queues of the messages between grains, and monitors the messages that fail or pile up.
//
// A message to another shard waits in the [Outbox] of its sender's shard, and then in the inbox of its receiver.
// Package actors has the inboxes (mail*.go), each of which keeps its reminders and tasks in a [Schedule].
//
// # Outbox
//
// [Outbox] keeps a shard's messages to other shards until those shards have stored them.
//
// A message is committed together with the turn that sends it, and leaves only once it is durable. Each
// pair of shards has at most one delivery in flight, which contains the durable messages with the lowest
// numbers. A delivery that fails is repeated after a growing delay. The receiver records the highest number
// that it has accepted, in the same commit that adds the messages to their inboxes. From then on, the
// receiver skips all messages up to that number; see [Origin]. A delivery may therefore be repeated at any
// later time, even by a later owner of the sending shard.
//
// A commit stores its messages to all shards together, in parcels, and a delivery to another node reuses their bytes. The
// outbox also stores the carryover of its shard, which has the messages that were waiting in the shard's queue at a commit.
//
// The high bits of a number are the epoch, so a shard does not reuse a number even if its store has lost
// data.
//
// The outbox is entirely in memory. An activation loads it in one scan, together with the accepted numbers
// and the pause of the shard's grains. Messages may be added during the load, but none leaves before the
// load has ended, or while the grains are paused.
//
// If the store is not durable, messages do not wait for their commit, and a rollback does not remove them.
//
// Otherwise a new message is in transit until the next commit starts. If its receiver is on the same node, the outbox
// passes it on as soon as that shard has joined the commit; see [Outbox.PassWaiting]. Such a message runs ahead: the outbox
// never stores it, and it needs no acknowledgment. Later ones need not enter the outbox at all; see [Outbox.MayBypass].
// The file actors/mail.go explains why it is still applied once, and in order.
//
// The outbox does not look into messages. Their type is the parameter M.
//
// # Scheduled messages
//
// [Schedule] orders and finds the messages of an inbox that never wait for each other.
//
// Those are the grain's own reminders, delayed messages and tasks, and the refused messages that are kept for an
// operator. A grain can have very many of them, so no turn should walk its schedule. Most grains have only a few, so
// the indexes are built by the first search of a large schedule.
//
// # Failed messages
//
// Each activation has a table, [FailedMessages], of the grains with a stored message that has failed or was
// refused. A survey, which is one scan of the shard's inboxes, fills the table, and each commit keeps it up to
// date. The [Monitor] runs the surveys, and reports on the tables of all shards.
//
// # Backlogs and runaways
//
// [Backlogs] and [RemoteBacklogs] list the inboxes that are filling up, on this node and on others, so that their
// senders can be slowed. [Crowds] spreads the work that waits for the same limit.
// [Runaways] records the grains whose messages keep causing further messages.
package messaging
