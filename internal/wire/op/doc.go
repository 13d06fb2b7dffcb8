// Package op defines how operations pass through the engine. An operation is read from a stream
// and travels through the router to the shard that runs it. No goroutine blocks waiting for the
// operation along the way; instead, a [Completer] is called with the result.
//
// The types that make up a call, such as handles.Operation, are declared in the public package
// handles, because programs use those types to write fake nodes. Package op declares the types
// that only the engine uses.
package op
