// Package workflow runs sequential Go functions that survive crashes and deployments, and queues of
// jobs with limits.
//
// A run of a workflow is a grain, and the workflow's function is a handler. Whenever something happens to
// the run, the function is evaluated from the top, in an ordinary turn. Operations that have ended return
// their recorded results at once. Waiting for any other operation suspends the function. So the function
// must not block or start goroutines, and must depend only on its request and on its operations' results.
//
// The operations are steps, calls, transactions, timers, signals, jobs, child runs and branches. Each is
// identified by its name, never by its position. A name can be used once in each [Run.Scope].
//
// All requests, replies and signals are plain Go types, which follow the rules for states.
//
// # Design
//
// An evaluation has no effects (execution.go, branch.go). It is valid if it reaches every record of the run,
// with the same type of operation and the same request. Only then does the turn store the evaluation's
// decisions, and start tasks, reminders and messages for the new operations (turn.go, launch.go). Work that
// does not fit into the turn is simply left out, because a later evaluation asks for it again.
//
// A long run keeps its suspended branches on goroutines while it is active (cache.go), so that an event does
// not cost a replay. Resuming them makes the same decisions as a replay, in the same order.
//
// Attempts run beside the turns. Undoing waits for those that have outlived their operations (orphans.go), and
// their calls wait for children that have yet to begin (children.go).
//
// Runs and queues give each other work in one envelope (envelope.go), and notice through job checks if the other
// side has lost it (reconcile.go).
//
// A queue is a grain too (queue_state.go). Each group has a line of due jobs, and the groups that may start
// a job are in a rotation, so the next job is found without a search. All that waits for a time is in one
// table of timers, which a single reminder works off in batches (queue_turn.go).
package workflow
