// Package crashes finds the call, the message or the task whose handler ends the process, so that it cannot
// do so again and again.
//
// A handler can end the process in ways that nothing recovers from: os.Exit, a stack overflow, a fatal error
// of the Go runtime, the kernel's killer of processes that use too much memory, or a panic in another
// goroutine. Its call is then sent again, or its message is still stored, and the next owner of the shard
// would run it. The dying process cannot report all of these, and the next owner may be on another machine, so
// the evidence must be in the store before the crash.
//
// # Losses
//
// A shard's record names the process that runs its handlers, until that process releases the shard in an orderly
// way. An owner that finds the name of another process knows that this process was lost, and is cautious for a
// while; see losses.go. Otherwise the shard needs no marks.
//
// # Marks
//
// A shard's [Ledger] stores a mark before a handler runs, and removes it when the handler has returned. A mark
// that the next owner finds is a run that was lost with its process. A mark costs a commit, so only these
// runs get one:
//
//   - a call that is resent because an earlier try got no reply;
//   - a message that was due before a cautious activation, during the first seconds of that backlog;
//   - a message that a marked run has just sent, because a crash would undo that run too;
//   - any other call in a cautious shard, because a caller may repeat a call without saying so.
//
// The first two may have been lost once already, and are counted as if they had been. So are the others if their
// method has not been seen to return, a message if its sender is, and a call that comes back without saying that
// it is resent. Counting all of them would let two kills make suspects of all runs that are in progress.
//
// A read for watchers or followers counts as a call that is never resent, and so does the visit of a pass.
//
// A turn that runs a transaction in several shards needs a mark in each of them; see marks.go.
//
// The attempts of tasks need no such marks, because a task's own record says whether one was lost.
//
// # Suspects
//
// A crash loses many runs, and looks the same as a kill from outside. A run that was lost twice is therefore
// only a suspect. The suspects of a node run one at a time, each in the node's only slot. If the process
// ends during such a run, the run is convicted: the shard parks the message or the task, or refuses the call,
// until an operator releases it. So a handler ends at most three processes, and an innocent one is convicted
// only by three kills in a row, of which the last falls within its own run.
//
// A slow handler or an attempt that keeps other suspects waiting loses the slot and goes on. So does an attempt
// that outlasts the time between the crashes; see attempts.go. A crash then convicts it only if it is the tenth.
//
//	idle ──► queued ──► arming ──► committing ──► armed ──► returned ──► (removed)
//	  └───────────────────┘                         │
//	   not a suspect             the process ends:  └──► idle, or convicted
package crashes
