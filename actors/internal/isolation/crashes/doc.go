// Package crashes keeps a handler that ends the process from doing so again and again. Its call would be resent,
// or its message is still stored, so the shard's next owner would run it too.
//
// A shard's record names the process that runs its handlers, until that process hands the shard over or is told to
// stop. An owner that finds the name of another process counts a loss. Three rules apply from then on.
//
// Suspicion only delays. Work that Quern repeats by itself gets a mark in the record while it runs: resent calls,
// the messages that were due, and interrupted tasks. A run whose mark outlives its process has been lost again. It is
// a suspect, and waits for a delay that grows with each loss. It is cleared when its handler returns. A mark costs a
// commit, so ordinary calls get none. Reminders can also get a mark that outlasts their handlers; see reminders.go.
//
// Evidence stops a run. The node writes Go's crash output to its disk, together with the goroutines of the marked runs
// and of a sample of the others; see evidence.go. If the two agree, the node's next process reports the run to the
// shard's owner, which refuses the call or parks the message until an operator retries it.
//
// A process that loses a shard but lives on reports that in the same way, and the owner takes the loss back.
//
// The tests that need a node are in internal/node/crashes*_test.go and internal/test/crash.
package crashes
