// Package handles provides the types through which programs use a node or a client: [Counter],
// [MapEntry], [Lock], [Txn] and [Batch].
//
//	views, err := node.Counter("page:42").Add(ctx, 1)
//	entry, err := node.Map("config:theme").Get(ctx)
//	lease, err := node.Lock("nightly").Acquire(ctx, handles.LockOptions{})
//
// A program that has only its own kinds needs few of these names: [Invoker] is the type for "a node, a client
// or a test world", [NewTxn] and [Txn.Commit] make calls atomic, and [NewBatch] and [Batch.Do] send many at once.
//
// An embedded node and a network client both implement [Invoker] and return the same handles. A
// function that takes an Invoker or a handle therefore works with both a node and a client, and a
// test can pass the function a fake.
//
// A key is 1 to 512 bytes of UTF-8. Handles are small values that can be copied freely and used
// from any number of goroutines. A handle does no I/O until one of its methods is called, and a
// call returns once its result is durable.
//
// [Lock.Acquire] starts a goroutine that renews the [Lease] until the lease ends. If Acquire is
// abandoned, a goroutine spends up to 5 s releasing the lock, in case the abandoned call obtained
// the lock. Nothing else in this package runs in the background.
//
// # Names that most programs can skip
//
// Only a fake or a wrapper of an [Invoker] needs the names whose comments end with "Audience: libraries", such
// as [Operation]. The fields Placed, Session, Memo, Passage, KeptFor and Info of an Operation belong to the
// engine; pass them on unchanged.
package handles
