// Package readiness lets a node and the program that package serve runs around it ask each other whether they
// can serve. The link travels in the context of quern.Open, because it is no part of the public API.
package readiness

import "context"

// Link has one function of each side. Neither blocks, and both may be called concurrently.
type Link struct {
	// Program returns the reason why a health probe from the given HOST:PORT must fail although the node is
	// ready, or nil.
	Program func(prober string) error
	// CutOff returns the reason why the node cannot even serve reads, or nil. It is set by quern.Open, but
	// stays nil outside a cluster, where callers have no other node.
	CutOff func() error
}

type key struct{}

// With returns a context that carries the link.
func With(ctx context.Context, l *Link) context.Context { return context.WithValue(ctx, key{}, l) }

// From returns the context's link, or else an empty one.
func From(ctx context.Context) *Link {
	if l, ok := ctx.Value(key{}).(*Link); ok {
		return l
	}
	return new(Link)
}
