// Package live tells watchers and followers about changes, in one of two ways. The clients of user-defined kinds
// send polls, which a [Hub] answers by running reads. Built-in kinds publish events instead, through [Topics].
//
// The tests of polls need a runtime, and are in grains/live_test.go and internal/node/follow_test.go.
//
// # Polls
//
// A poll asks for the reply of a read, as soon as that reply differs from the one that the client
// has. A waiting poll needs no goroutine. Every reply comes straight from an ordinary read, which
// has passed the output gate and the lease check. The hub keeps no replies and knows nothing of
// feeds: a follower polls the read that returns the entries after its cursor.
//
// # Sharing reads among polls
//
// The watchers of a grain share a topic. Its followers share a second topic, so they never wait for
// the user's read methods. Each change of the grain gives its topics a new version. The polls of a
// topic that have equal requests form a query, and share its reads.
//
// A poll is current if it has the topic's version, and stale otherwise. A query with stale polls is
// due. A read takes all stale polls of its query, and notes the topic's version before it starts.
// The reply goes to each poll that carries the digest of a different reply. Every other poll takes
// the noted version and waits again, so it is still stale if the grain has changed during the read.
//
// Watchers with different callers or metadata also share a query at first, whose reads run on behalf
// of one of them. If the handler looks at the caller or the metadata, the reply is discarded. For as
// long as the topic lasts, the method then has a separate query for each caller.
//
// A topic outlives its last poll for a moment, so that no read is needed if a client polls again
// with the version of its last reply.
//
// # Sparing reads
//
// A read notes the collections that its handler has used, and a topic the version at which each collection has last changed.
// If neither these nor the state have changed, and all polls have that read's reply, the next read is not run. Its polls
// only take the new version. That does not apply to query methods.
//
// # Pacing
//
// The turn that changes a grain does a constant amount of work here. Reads queue in the shard like
// other calls, but a topic has only one read in that queue at a time, and all of a shard's topics
// together have only a few. Each topic also has a budget of time, from which it pays for its reads
// and its replies. A topic that has used up its budget pauses. Its next read then covers all
// changes that were made during the pause.
//
// # Query methods
//
// A query method depends on more than its grain. [Queries] notes the sources that each run has read: windows, other
// grains, and the method's watchers. Each node's commits leave notices in its [Ring], which every node with such sources
// follows. A notice that concerns a source changes the topics of its readers, and the polls do the rest.
//
// After its turn has copied the state, a run takes these steps:
//
//  1. It collects the notices of all commits that any node has begun. A shard counts as changed throughout if it has a new
//     epoch, if its node has dropped notices, or if no node proves that it owns the shard.
//  2. It refreshes the windows of the previous run together, and reuses that reply if neither a source nor the state has changed.
//  3. Otherwise it runs the handler. It becomes a reader of each source before it reads that source.
//  4. A further window is read together with the others. If that changes a result which the handler has, the handler runs
//     again, and then queries one snapshot without windows, as it does for a call.
//
// If the sources have no room, the run of a watch that already has a reply reads as in step 4, and releases its sources.
// It is then repeated once a second, until they have room again.
//
// The reads of query methods wait in one queue, which has a budget, as a topic does.
//
// # Concurrency
//
// Each shard has a [Table], whose mutex guards all of its topics, queries and polls. The mutex is
// never held while a read is submitted or a poll is completed.
//
// # Events of built-in kinds
//
// A watched key has a [Topic], which holds only its latest event. Each watcher remembers the last event that it
// has seen, and fetches the latest one. A slow watcher therefore costs nothing until it is ready again. The shard's
// turn only stores an event. A [Notifier] wakes the watchers on another goroutine, so the cost for the turn does not
// depend on their number.
//
// The [Topics] of each activation counts its watchers, and keeps the events that may not be published yet.
package live
