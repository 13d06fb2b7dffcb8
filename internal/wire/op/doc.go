// Package op defines how operations pass through the engine. An operation is read from a stream
// and travels through the router to the shard that runs it. No goroutine blocks waiting for the
// operation along the way; instead, a [Completer] is called with the result.
//
// The types that make up a call are in package invoke, below the handles that create them. Package op
// declares the types that an operation needs only after a node or a client has received it.
package op
