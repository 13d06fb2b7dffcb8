// Package locals keeps the local values of grains: resources, such as connections, that slow
// handlers and tasks open on first use and that are never stored.
//
// Each shard has a [Set]. Each run of a slow handler or a task has a [Use], through which it gets
// values from the set. The run is a user of a value from the moment when it asks for the value
// until the run ends or discards the value.
//
//	opening ──► open ──► retired ──last user leaves──► closing ──► gone
//	   └──────────────────▲
//
// A value is opened on a goroutine of its own, so that each of its users can stop waiting
// independently. A value is retired if its open function fails, if all users stop waiting for that
// function, if a user discards the value, or if its grain is idle, evicted, deleted or moved. A
// retired value gets no new users. It therefore loses its last user only once, and is closed
// exactly once.
//
// A grain has at most one value of each [Definition] that is not retired. The opening of such a
// value waits for any predecessors that are still closing, because many resources can have only one
// holder at a time. It does not wait for predecessors that still have users, because a user may
// never return. Nothing waits for a close for longer than [CloseLimit].
package locals
