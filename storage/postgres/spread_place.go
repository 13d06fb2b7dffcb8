package postgres

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/quern-io/quern/storage"
)

// A place is what this process knows about one shard.
type place struct {
	// home is the server on which calls look for the shard first. It is never nil, but may be out of
	// date. It is changed only while mu is held.
	home atomic.Pointer[server]
	// untraced is set while the last known home is a server that was removed. Calls then use
	// view.guess instead of home. It is changed only while mu is held.
	untraced atomic.Bool
	// gate is shared by the shard's commits, and held exclusively while a move changes the home.
	gate sync.RWMutex

	mu         sync.Mutex
	generation int64 // of home
	// unclear is the highest epoch in which a commit had the verdict Unclear. Such a commit may still
	// take effect, so the shard cannot be copied until its epoch has been raised.
	unclear uint64
	// changed holds the keys that were written since a move last took them. It is nil without a move.
	changed map[string]struct{}
}

// learn records that a server was the home in a generation. The server is nil if it is not in the list.
func (p *place) learn(generation int64, home *server) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if home != nil && generation >= p.generation {
		p.setHome(generation, home)
	}
}

// learnRemoved is like learn for a server that has since been removed, so the shard has a later home.
func (p *place) learnRemoved(generation int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if generation >= p.generation {
		p.generation = generation
		p.untraced.Store(true)
	}
}

// setHome must be called while mu is held.
func (p *place) setHome(generation int64, home *server) {
	p.generation = generation
	p.home.Store(home)
	p.untraced.Store(false)
}

// believed returns the generation of the home.
func (p *place) believed() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.generation
}

// found is like learn for a server that has just named itself as the home. That answer also replaces a
// higher generation that was believed before the server was asked, because a failover has undone it.
func (p *place) found(generation int64, home *server, believed int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if generation >= p.generation || p.generation == believed {
		p.setHome(generation, home)
	}
}

// keepWithin makes sure that the home is a server of the view.
func (p *place) keepWithin(w *view) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if home := p.home.Load(); !slices.Contains(w.servers, home) {
		if w.list.isRemoved(home.name) {
			p.untraced.Store(true)
		}
		p.home.Store(w.servers[0])
	}
}

// committed records the verdict of a batch. The gate must be held.
func (p *place) committed(b *storage.Batch, status storage.Status) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch status {
	case storage.Unclear:
		p.unclear = max(p.unclear, b.Epoch)
	case storage.Done:
		for i := 0; p.changed != nil && i < len(b.Records); i++ {
			p.changed[string(b.Records[i].Key)] = struct{}{}
		}
	case storage.Fenced, storage.Refused:
	}
}

// settledIn reports whether every commit of an epoch has a known outcome.
func (p *place) settledIn(epoch uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unclear == 0 || p.unclear < epoch
}

// takeChanged returns the keys that were written since the last call, and goes on collecting keys.
func (p *place) takeChanged() [][]byte {
	p.mu.Lock()
	changed := p.changed
	p.changed = make(map[string]struct{})
	p.mu.Unlock()
	keys := make([][]byte, 0, len(changed))
	for key := range changed {
		keys = append(keys, []byte(key))
	}
	return keys
}

// stopCollecting ends the collection of keys that takeChanged has started.
func (p *place) stopCollecting() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.changed = nil
}

// moving reports whether a shard is being moved, or is not at its planned home.
func (s *Spread) moving(shard uint32) bool {
	p := &s.places[shard]
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.changed != nil || p.home.Load().name != s.view.Load().list.Homes[shard]
}

// isHome reports whether this process believes that the store's server is a shard's home.
func (s *Store) isHome(shard uint32) bool {
	v := s.server.Load()
	// Just after server.takeOver, the home may still be the server's predecessor, which has the same store.
	return v == nil || v.spread.places[shard].home.Load().store.Load() == s
}

// hasShards reports whether this process has raised the epoch of a shard whose home is the store's server.
func (s *Store) hasShards() bool {
	for shard := range s.info.Shards {
		if s.isHome(shard) && s.claims[shard].progress().epoch != 0 {
			return true
		}
	}
	return false
}
