package callinfo

import "context"

type incidentalKey struct{}

// Incidental returns a context for the queries of a node itself or of its console. However often they are repeated, they
// are no reason to build an order across shards, for which the program would pay with each write.
func Incidental(ctx context.Context) context.Context {
	return context.WithValue(ctx, incidentalKey{}, true)
}

// IsIncidental reports whether ctx comes from [Incidental].
func IsIncidental(ctx context.Context) bool { return ctx.Value(incidentalKey{}) != nil }
