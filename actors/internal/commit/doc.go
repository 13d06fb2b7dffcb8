// Package commit writes the changes of many shards to the store together (group commit). It knows a
// shard only as a [Source], and knows nothing of turns or replies.
//
// A source does not hand over its changes when it makes them. It only announces them, and the
// [Committer] collects them when it starts a commit, so the commit includes everything that has changed
// by then. The committer repeats this cycle:
//
//	await    It sleeps until a source has announced changes or submitted a commit.
//	gather   It yields to other goroutines for as long as they keep adding changes.
//	collect  It calls [Source.Collect] on each source that has announced changes.
//	seal     The commits that have been submitted by now become the group.
//	write    It passes the group to the store in one call.
//	deliver  It calls [Source.Deliver] with the verdict on each commit of the group.
//	wait     With a shared store, it may linger for the callers that it has just answered. With a store
//	         that is not durable, it pauses until the next interval.
//
// A lane is the set of shards on one server of the store. Each lane has its own committer; see [Lanes].
//
// With many shards, most writes are alone in their shard, so a shard must cost little more than its
// records. An idle source therefore encodes its commit during Collect, into a [Buffer] of the group.
// The committer never waits for a busy source, which submits its commit later, from its own buffer.
//
// # Processors
//
// Only the stage write is serial. Collect and deliver, which encode the states and send the replies, are spread
// over idle processors if they take long enough; see package parallel.
//
// # Joints
//
// A joint is the next commits of several sources, which the store must write all or none. [Join] forms one. Each of
// them submits its commit through its [Member], and the committer keeps those commits until it has all of them. No
// other commit waits meanwhile. The file joint.go describes the states of a joint, and
// window.go how messages keep one open.
//
// # Invariants
//
// The committer guarantees the following, until its context ends:
//
//   - Each announcement is followed by one call of Collect, and by another after each response
//     [Postponed].
//   - Each submitted commit is written once, and gets exactly one verdict, which is the store's verdict
//     on that commit. The committer never repeats a commit, whatever its verdict. The commits of a
//     broken joint are not written, and are refused.
//   - A commit that is submitted during Collect belongs to the group that is being collected, unless its
//     joint is incomplete. The commits of a joint are adjacent in one group.
//   - A group's buffers are emptied only after the store has returned, and all verdicts of the group
//     have been delivered. Concurrent calls of Collect get different buffers.
//   - A committer makes one call of each source at a time. It calls different sources in any order,
//     even the members of a joint.
//   - A committer has one call of the store in progress at most, and waits for no other committer.
//   - No lock is held during a call of a source or of the store.
//
// A source must observe these rules in return:
//
//   - It does not announce again before it has been collected.
//   - It does not submit a commit before it has the verdict on the previous one. This rule alone keeps the
//     commits of a shard in order, even if the shard changes its lane.
//   - It leaves the records of a submitted commit unchanged until it has the verdict.
//   - It uses the group's buffer only during Collect, only appends to it, and submits those records
//     to the same committer before Collect returns.
//
// The first two rules bound the committer's queues to two entries for each source.
package commit
