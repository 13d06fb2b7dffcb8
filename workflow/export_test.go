package workflow

import "github.com/quern-io/quern/grains"

// CacheFrom sets the weight from which a run's function is parked, in place of a replay.
func CacheFrom(weight int) Part { return Part{bind: func(e *engine) { e.cachedFrom = weight }} }

// Cached returns the number of parked functions of a kind.
func Cached(kind *grains.Kind) int {
	c := &engineOf(kind).cache
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.entries)
}

// WithRequest returns a copy of j with another request.
func WithRequest[Old, Q any](j Job[Old], request Q) Job[Q] { return withRequest(j, request) }
