// Package crashes finds the call or the message whose handler ends the process, so that it cannot do so
// again and again.
//
// A handler can end the process in ways that nothing recovers from: os.Exit, a stack overflow, a fatal error
// of the Go runtime, the kernel's killer of processes that use too much memory, or a panic in another
// goroutine. Its call is then sent again, or its message is still stored, and the next owner of the shard
// would run it. That owner may be on another machine, so the evidence must be in the store.
//
// # Marks
//
// A shard's [Ledger] stores a mark before a handler runs, and removes it when the handler has returned. A mark
// that the next owner finds is a run that was lost with its process. A mark costs a commit, so only these
// runs get one:
//
//   - a call that is resent because an earlier try got no reply;
//   - a message that was due before the activation, during the first seconds of that backlog;
//   - a message that a marked run has just sent, because a crash would undo that run too;
//   - the first calls of an activation, because a caller may retry without saying so.
//
// The first two may have been lost once already, and are counted as if they had been. So is the very first
// call, and a message is counted like the run that has sent it.
//
// # Suspects
//
// A crash loses many runs, and looks the same as a kill from outside. A run that was lost twice is therefore
// only a suspect. The suspects of a node run one at a time, each in the node's only slot. If the process
// ends during such a run, the run is convicted: the shard parks the message, or refuses the call until an
// operator releases it. So a handler ends at most three processes, and an innocent one is convicted only if
// three kills in a row hit it, the last within the few milliseconds of its own run.
//
// A slow handler that keeps other suspects waiting loses the slot and goes on. A crash then convicts it only
// if it is the tenth.
//
//	idle ──► queued ──► arming ──► committing ──► armed ──► returned ──► (removed)
//	  └───────────────────┘                         │
//	   not a suspect             the process ends:  └──► idle, or convicted
package crashes
