package storage

import "context"

// Isolator is a Reader that offers snapshot isolation across all shards.
type Isolator interface {
	// Isolate calls read once, and returns its error unchanged. The reads that use its context see the store as it
	// was at one moment: after every commit that Read would have seen before the call, and with whole joints.
	// They must end before read returns. Commits do not wait for them.
	Isolate(ctx context.Context, read func(context.Context) error) error
}

// Isolate calls [Isolator.Isolate]. If the store is not an Isolator, read gets a context without a snapshot.
func Isolate(ctx context.Context, store any, read func(context.Context) error) error {
	if isolator, ok := store.(Isolator); ok {
		return isolator.Isolate(ctx, read)
	}
	return read(ctx)
}

// Pinner is an [Isolator] whose snapshots hold something scarce, such as a connection, and that can keep a moment
// without one.
type Pinner interface {
	// Pin calls use once, and returns its error unchanged. All calls of Isolate with its context show the same moment,
	// which is the one that Isolate would have chosen in place of Pin. Pin may also act exactly like Isolate.
	Pin(ctx context.Context, use func(context.Context) error) error
}

// Pin calls [Pinner.Pin], or [Isolate] if the store is not a Pinner.
func Pin(ctx context.Context, store any, use func(context.Context) error) error {
	if pinner, ok := store.(Pinner); ok {
		return pinner.Pin(ctx, use)
	}
	return Isolate(ctx, store, use)
}

type snapshotKey struct{}

// WithSnapshot returns the context that an [Isolator] passes on. Only that store knows the snapshot's type. A nil
// snapshot makes reads see the latest commits again.
func WithSnapshot(ctx context.Context, snapshot any) context.Context {
	return context.WithValue(ctx, snapshotKey{}, snapshot)
}

// SnapshotOf returns the argument of [WithSnapshot], or nil.
func SnapshotOf(ctx context.Context) any { return ctx.Value(snapshotKey{}) }
