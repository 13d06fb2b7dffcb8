// Package invoke defines what passes between a handle and the node or client that runs its calls. Package handles
// is built on it, and the engine, the client and the commands implement or use it.
//
//   - An [Operation] is one call, and its [Method] is one of this package's variables, such as [CounterAdd] or
//     [GrainWrite]. Methods are compared by pointer.
//   - A [Watch] delivers the [Event] of each change to a built-in kind. [Rewatch] resumes it after an interruption.
//   - [WatchRead] and [FollowFeed] poll a grain, and [FindGrains] and [FollowChanges] read the pages of a query.
//     Package grains adds the types to all four.
//
// Programs write fakes and wrappers of an invoker, so package handles exports [Operation], [Method], [Origin],
// [Watch], [TransactionCommit] and the names of the built-in kinds. Code above that package uses those names, and the
// members that their comments list must stay compatible. The form of an operation inside the engine is in package op.
package invoke
