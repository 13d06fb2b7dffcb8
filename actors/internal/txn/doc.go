// Package txn has the bookkeeping of transactions that span shards: their decisions, their requests, and the
// queues in which they wait for grains.
//
// # Decisions
//
// [Decisions] keeps the outcomes of the transactions whose home is one shard.
//
// A transaction has happened once its decision is durable. Only then does the home finish the holds that the
// decision lists. It forgets the decision when all of them have confirmed that durably. Only commits are
// recorded: an attempt that has ended without a decision has aborted. A decision passes these stages:
//
//	new ──Encode──► committing ──Committed──► durable ◄──a hold fails── finishing ──► forgotten
//	 │                  │                        └──────Finish is sent─────►┘
//	 └──────────────────┴──Rollback──► discarded
//
// All open decisions of a shard are stored in one record. A forgotten decision may stay in that record for
// a while, which only makes the next activation finish it again.
//
// # Requests
//
// The file requests.go builds the operations that the shards of a transaction send each other, and reads their replies.
//
// # Lock queues
//
// [LockQueues] orders the transactions that wait for grains.
//
// An attempt that finds a grain held or busy waits in the grain's lock queue. When the grain becomes free, only the first
// attempt gets a turn, and the next one only if the first has left the grain free. So the work for one hold does not
// depend on the length of the lock queue. The oldest transaction comes first, but one that has holds gets a head start.
//
// # Admission
//
// A grain serves one hold at a time, so a home gains nothing by asking for many. Further requests would only
// fill the connections between nodes, where they could keep out the request that ends the current hold. While a
// home has some open requests for a grain, its other transactions wait in a lock queue at the home.
//
// # Other calls
//
// Calls and messages usually get a free grain before its lock queue does, because they leave it free. A slow handler
// does not. When one ends, the grain is therefore owed to the transactions that have waited for it, and other
// writes wait for a while, so that those can have their turns. Neither side can starve the other.
package txn
