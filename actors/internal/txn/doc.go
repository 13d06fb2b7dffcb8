// Package txn has the bookkeeping of two-phase commit between shards.
//
// The coordinator of a transaction is its home, which is the shard of its key. In an attempt, the home asks each
// participating grain for a hold, which locks the grain and stores its prepared changes. The home then records a
// decision, and tells the participants to finish their holds. Package actors runs that protocol. This package
// builds its requests ([NewRequest]), stores the decisions, and orders the attempts that wait for the same grain.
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
// # Lock queues
//
// [LockQueues] orders the transactions that wait for grains.
//
// An attempt that finds a grain held or busy waits in the grain's lock queue. When the grain becomes free, only the first
// attempt gets a turn, and the next one only if the first has left the grain free. So the work for one hold does not
// depend on the length of the lock queue. The oldest transaction comes first, but one that has holds gets a head start.
//
// # Throttling
//
// A grain serves one hold at a time, so a home gains nothing by asking for many. Further requests would only fill
// the connections between nodes, where they could keep out the request that ends the current hold. Once a home has
// eight open requests for a grain, its further transactions wait at the home, in a throttle queue
// ([QueueID.ThrottleQueue]).
//
// # Priority
//
// Ordinary calls and messages usually get a free grain before its lock queue does, because the grain is free again
// after their turns. A slow handler keeps the grain busy, however. When one ends, the transactions that have waited
// for it therefore get priority over other writes, each of which is delayed for a limited time. Neither side can
// starve the other.
package txn
