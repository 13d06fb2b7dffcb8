// Package hangs keeps track of a node's handlers that do not return, and limits the harm that they do.
//
// Go cannot stop a goroutine, so a run that hangs can only be abandoned. The first hang of an ordinary
// handler blocks its shard. From then on, the node protects itself in three ways:
//
//   - The handler is contained: it runs off the shard for all keys, so that a hang delays only its own
//     grain. Once two handlers of a kind are contained, so is the whole kind.
//   - The grain is in quarantine: it refuses that handler for a time that doubles with each hang.
//   - Each run off the shard takes one of the handler's slots, and an abandoned run keeps its slot until
//     it returns. If abandoned runs have all slots, the handler is refused for all keys.
//
// A contained run is abandoned after 5 s, or after up to 35 s if its kind has collections, whose reads take time.
//
// An upgrade, an unmarshaler or an index function is contained with the method for which it runs. Code that cannot
// leave the shard is confined instead, and gets only about 0.2 s after its first hang. That applies to migrations,
// the build of an index, imports, slow handlers, subscriptions and followers; see confine.go.
//
// A run that waits costs only memory, but one that spins takes its share of the processors forever. A
// handler therefore has 10,000 slots, but only 8 plus 4 for each processor if it spins. It then also does not
// start again on a grain on which it still runs.
//
// Nothing is stored, because a restart ends the abandoned runs, and may bring a corrected program.
//
// # Deadlocks
//
// [DeadlockVictims] finds the cycles of slow handlers that wait for each other.
//
// Slow handlers that call each other's grains can deadlock. If the cycle lies within one chain of
// calls, the last call of the chain detects the cycle immediately, because each call carries the
// list of its callers.
//
// Any other cycle includes two or more calls that are queued at busy grains. A shard looks for a
// cycle when a call is queued at one of its grains and that grain's handler is itself waiting for a
// write. The shard then reads the wait-for graph, starting at that grain. An edge counts only if
// the grains at both ends report the wait. Every shard on the cycle finds the cycle, but only the
// queued call whose caller has the greatest ID fails, so the other handlers continue.
//
// A call also fails at once if it would wait for a lock that one of its callers holds. The search, which begins after
// 200 ms, does not follow waits for locks, so any other cycle through a lock ends only with a deadline.
package hangs
