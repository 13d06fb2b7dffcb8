package collection

import (
	"slices"
	"sync"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// Grain holds the collections of one resident grain. Only its shard's turn may call its methods.
type Grain struct {
	shard     *Shard
	kind, key string
	listed    bool // the grain is in Shard.changed

	// mu protects the fields below. Only the shard's turn changes those fields, so the turn may read
	// them without the mutex.
	mu     sync.Mutex
	heads  []record.Head
	runs   []*run // indexed like heads; nil for an empty collection
	forks  []*Tx
	closed bool
	// wanted holds the keys for the next Tx.Fetch. Forks change it too, so it always requires the mutex.
	wanted []*Miss
}

// NewGrain returns a Grain with the collections that the stored heads describe.
func (s *Shard) NewGrain(kind, key string, heads []record.Head) *Grain {
	g := &Grain{shard: s, kind: kind, key: key, heads: heads, runs: make([]*run, len(heads))}
	for i := range heads {
		if heads[i].HasStored() {
			g.runs[i] = g.newRun(heads[i].Generation)
		}
	}
	return g
}

// index returns the index of a collection's head, or -1 if the collection has no head.
func (g *Grain) index(name string) int {
	for i := range g.heads {
		if g.heads[i].Name == name {
			return i
		}
	}
	return -1
}

// HasEntries reports whether any collection has an entry. g may be nil.
func (g *Grain) HasEntries() bool {
	return g != nil && slices.ContainsFunc(g.runs, func(r *run) bool { return r != nil })
}

// Heads returns the record that describes the collections as they are now. g may be nil.
func (g *Grain) Heads() []byte {
	if g == nil {
		return nil
	}
	return record.AppendHeads(nil, g.heads)
}

// HasUnsent reports whether a subscriber may have yet to be sent an entry of a feed.
func (g *Grain) HasUnsent() bool {
	return slices.ContainsFunc(g.heads, func(h record.Head) bool { return h.HasUnsent() })
}

// Last returns the highest sequence number that a feed has issued. g may be nil.
func (g *Grain) Last(feed string) uint64 {
	if g == nil || g.index(feed) < 0 {
		return 0
	}
	return g.heads[g.index(feed)].Last
}

// InUse reports whether a handler is reading the collections off the shard. g may be nil.
func (g *Grain) InUse() bool { return g != nil && len(g.forks) > 0 }

// Close frees the pages of a grain that leaves memory, and discards the grain's changes that are
// not part of a commit yet. The grain's forks fail from now on. g may be nil.
func (g *Grain) Close() {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
	for _, r := range g.runs {
		if r != nil {
			r.dropBelow(kind.KeyEnd)
		}
	}
}
