// Package handles provides Quern's built-in counters, locks and map entries, and the transactions and batches
// that combine calls. An embedded node and a network client return the same handles.
//
// # Counters, locks and maps
//
// A [Counter] is a 64-bit integer, which can have bounds and an expiry:
//
//	views, err := node.Counter("page:42").Add(ctx, 1)
//
// A [Lock] grants a [Lease], which renews itself until it is released. The lease's [Guard] rejects the writes
// of a holder that has lost the lock:
//
//	lease, err := node.Lock("nightly").Acquire(ctx, handles.LockOptions{})
//	if err != nil {
//		return err
//	}
//	defer lease.Release(ctx)
//	runs, err := node.Counter("nightly:runs").Guarded(lease.Guard()).Add(ctx, 1)
//
// A [MapEntry] is a value with a version, for conditional writes:
//
//	version, err := node.Map("config:theme").Put(ctx, []byte("dark"), handles.PutOptions{IfAbsent: true})
//
// Each of the three has a Watch method that yields its changes, and [Keys] lists the keys of a kind.
//
// # Transactions and batches
//
// A [Txn] applies conditions and operations on several keys atomically:
//
//	txn := node.Txn("sku7")
//	txn.IfCounter("{sku7}stock", handles.GreaterOrEqual, 3)
//	txn.CounterAdd("{sku7}stock", -3)
//	txn.MapPut("{sku7}order:1", order, handles.PutOptions{IfAbsent: true})
//	err := txn.Commit(ctx)
//
// A [Batch] sends many independent operations at once, and [AddMany] adds to many counters. The methods of your
// own kinds can join both transactions and batches; see package grains.
//
// # Keys, retries and concurrency
//
// A key is 1 to 512 bytes of UTF-8. A handle does no I/O until one of its methods is called, and a call returns
// once its result is durable. An idempotency key makes a write safe to retry; see [Counter.IdempotencyKey] and
// [Outcome]. Handles are small values that can be copied freely and used from any number of goroutines.
//
// A [Lease] has a goroutine that renews it until it ends. If [Lock.Acquire] is abandoned or [Lease.Release] fails,
// a goroutine may spend up to a minute releasing the lock. Nothing else in this package runs in the background.
//
// # Nodes, clients and fakes
//
// [Invoker] is the type for a node, a client or a test world. A function that takes an Invoker or a handle works
// with all of them, and a test can pass it a fake. Only a fake or a wrapper needs [Operation], [Method],
// [Watch] and [TransactionCommit].
package handles
