// Package bench generates load on a Quern target, measures it, and checks the results for correctness. Its API can
// change in any release. The target is a handles.Invoker, so it can be an in-process node or a network client. The
// package prints nothing: [Run] returns a [Result], and [Result.WriteDir] saves the result with its histogram and a
// report.
//
// # Load
//
// A run has Config.Concurrency workers. Each worker sends a round of Config.Pipeline operations
// together, and waits for all replies. By default a round is one operation. In the counter-columns
// workload, the keys of a round are distinct.
//
// In a closed loop, a worker sends its next round as soon as the previous round is complete. If
// Config.Rate is set, the loop is open: round i is scheduled for start + i*pipeline/rate
// regardless of how the target behaves, and the first free worker sends that round. Latency is
// measured from the scheduled time, so a stall in the target counts toward the latency of every
// operation that the stall delayed. Measuring from the scheduled time avoids what Gil Tene calls
// coordinated omission. There is no queue. The backlog is the difference between the number of
// operations scheduled and the number sent, and any backlog that remains at the end is reported
// instead of sent. Its operations are timed as if they had ended with the load.
//
// Latency is recorded in nanoseconds, for successful operations and for operations with an unknown
// outcome. Each operation has the latency of its round. Refused operations (errors) are counted
// but not timed.
//
// # Check
//
// Every key is read before and after the load. A counter must have changed by at least the number
// of acknowledged adds, and by at most that number plus the adds with an unknown outcome. A
// shortfall counts as lost, and an excess as doubled, even if another client caused the
// difference.
//
// Replies are also checked during the load. A key that is not written must keep its value, a new
// key must start at 0, and the counter-hot workload must never return the same value twice. If a
// workload only adds to a counter, the counter must never return a lower value than any value
// returned before the round was sent. This last rule is checked in only one round of 16, to keep
// the generator's overhead low. A reply that breaks a rule is a violation. [Result.OK] is false if
// anything was lost or doubled, if there was a violation, or if a key could not be read back.
//
// In the map-put workload, each value identifies the worker and the put that wrote the value. A
// put must return a higher version than all versions that were returned for its key before the put
// was sent; this rule is also checked in only one round of 16. After the load, a key must have the
// value and version of its last acknowledged put, that is, the put that returned the highest
// version. Alternatively, the key may have a higher version and the value of a put with an unknown
// outcome. Earlier puts leave no trace, so the last put stands for all puts to that key. A key
// that lacks its last put counts as one lost operation, and a key with an unexplained value as one
// doubled operation. In map-get, the version and value of every key must not change.
//
// In the lock-cycle and lock-contended workloads, an operation acquires a lock and releases it. A
// worker registers itself in the generator's memory when it is granted a lock, and unregisters
// before it sends the release. Two simultaneous holders are a violation, and so is a fencing token
// that is not higher than all earlier tokens of the same lock. A lock that is still held after the
// load although its release was acknowledged counts as lost. A holder or waiter that does not
// belong to the run counts as doubled.
//
// The grain workload uses a kind that is declared like any user-defined kind; see [Kinds]. That
// workload's keys are checked in the same way as counters.
//
// # Removal
//
// After the check, the run removes the keys that it created. A key stays if it had a value before
// the run, if it failed the check, or if another client has changed it since the check.
//
// # Calls to a user's methods
//
// If Config.Calls is set, each operation makes one of those calls, chosen at random by their weights,
// with a new request in which the [Placeholders] have been replaced. Requests are sent as JSON, also to
// protobuf kinds. Each call is made once before the load, which shows whether the node accepts its request.
// A call that the handler refuses is counted and timed like a successful call. The package cannot know what
// the methods do, so it checks nothing and removes no grains. It does note reads of grains that do not exist,
// and messages and tasks that keep running after the load.
package bench
