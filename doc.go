// Package quern embeds a Quern node in a Go program. Quern is a durable virtual-actor runtime. It
// has built-in counters, locks and map entries, and runs the actors (called grains) that you
// define. Each key has one writer at a time, and a call returns once its change has been applied
// exactly once and is on disk.
//
// A kind of grain is a struct and its methods:
//
//	//go:generate go run github.com/quern-io/quern/cmd/quern-generate
//
//	//quern:kind
//	type Account struct{ Balance int64 }
//
//	func (a *Account) Deposit(_ *grains.Turn, cents int64) int64 {
//		a.Balance += cents
//		return a.Balance
//	}
//
// From these, "go generate" writes NewAccountKind and the handle AccountAt:
//
//	node, err := quern.Open(ctx, quern.Config{DataDir: "quern-data", Kinds: []*grains.Kind{NewAccountKind()}})
//	if err != nil {
//		return err
//	}
//	defer node.Close(context.WithoutCancel(ctx)) // even if a signal has canceled ctx
//
//	balance, err := AccountAt(node, "alice").Deposit(ctx, 100)
//	views, err := node.Counter("page:42").Add(ctx, 1)
//
// Package handles documents the values that [Node.Counter], [Node.Map], [Node.Lock] and [Node.Txn]
// return. Package grains explains how to write your own grains. If Config.Listen is set, the node
// also serves other programs, which connect with package client.
//
// # Errors
//
// A failed operation returns an [*Error]. Use errors.Is to test for a reason, and [OutcomeOf] to
// find out whether the operation may have been applied:
//
//	switch {
//	case errors.Is(err, quern.Limit):
//		// The operation was rejected and changed nothing.
//	case quern.OutcomeOf(err) == quern.Unknown:
//		// The operation may have been applied. Retry with the same idempotency key.
//	}
package quern
