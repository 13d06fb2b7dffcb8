// Package spec is Quern's specification: a sequential model of what a handler can do, and of what handlers and
// clients can see. It follows the manual, and shares no code with the engine. Package programs runs random
// programs on both, and requires that they agree.
//
// The model has one kind of grain, whose handlers perform the [Script] that they receive. It has no shards,
// nodes, holds, joints, commits, caches or stores. That is the first promise: none of them changes what a program
// means. An eviction, a move, a deployment, an import or a restore is not an event of the model at all.
//
// A world is the whole state of a cluster. It changes by events, such as the turn of a call, a transaction or
// the delivery of a message. Events are atomic, and happen one at a time. Quern promises no order among most
// of them, so a [Model] follows every order. It keeps the worlds that explain all replies so far, and reports
// an error once there is none.
//
// Read the files in this order:
//
//	script.go    what a program can ask for
//	world.go     the state, and the list of events
//	turn.go      one run of a handler: states, tables, feeds, deletion and purges
//	call.go      calls, transactions and idempotency keys
//	mail.go      messages, reminders and subscriptions
//	expiry.go    grains and entries that expire
//	job.go       slow handlers and tasks
//	sums.go      code that reads, writes and runs again; it has programs of its own
//	query.go     indexes, changes, and releases with other types
//	model.go     the search through all orders, which has no rules of Quern
//
// If the manual allows two outcomes, the code asks world.either, and the search tries both.
//
// # Time
//
// Time is counted in whole hours, and passes only when the test says so. A back-off is shorter than an hour,
// so whatever has failed runs again the next time that time passes.
//
// # Limits
//
// The model leaves out the limits on sizes and numbers, locks that several jobs share, the other built-in kinds, watches, local values, cron
// expressions, deadlocks among slow handlers, and the early retry of a message after a "not now", which only a write through Afresh
// can show. A program must stay clear of them.
package spec
