package collection

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"sync/atomic"
)

const (
	// maxWanted limits the keys of a grain that wait to be fetched. Further keys are not fetched.
	maxWanted = 1024
	// fetchKeys is the number of keys in one read of the store.
	fetchKeys = 16
)

// A Miss is a place at which a turn has found no page in the cache.
type Miss struct {
	run     *run
	key     []byte
	to      side
	lookups int  // Tx.lookups at the miss
	single  bool // the turn has looked up a key of a large table
	fetched atomic.Bool
}

// Fetched reports whether Tx.Fetch has read the key, or Tx.Fill has cached its page.
func (m *Miss) Fetched() bool { return m.fetched.Load() }

// Repeats reports whether two misses are at the same place, even if the grain was loaded again in between.
func (m *Miss) Repeats(other *Miss) bool {
	return m.to == other.to && bytes.Equal(m.key, other.key) && bytes.Equal(m.run.prefix, other.run.prefix)
}

// Beyond reports whether the turn of m has come further than the turn of an earlier miss.
func (m *Miss) Beyond(earlier *Miss) bool { return m.lookups > earlier.lookups }

// Missed returns the Miss that ended the latest turn, if that was a turn of g. Otherwise it returns nil.
func (tx *Tx) Missed(g *Grain) *Miss {
	if tx.grain != g {
		return nil
	}
	return tx.missed
}

// MissedKey returns the Miss that ended the latest turn, if Tx.Fetch can read it. Otherwise it returns nil.
func (tx *Tx) MissedKey() *Miss {
	if tx.missed == nil || !tx.missed.single {
		return nil
	}
	return tx.missed
}

// Fill reads the page for a miss, and caches it unless it may be stale. The Tx must be a fork that began directly
// after the miss, and has no other use. Fill returns no entries, so turns may change the grain meanwhile.
func (tx *Tx) Fill(ctx context.Context, m *Miss) error {
	tx.lock()
	defer tx.unlock()
	if err := tx.usable(); err != nil {
		return err
	}
	tx.fork.ctx = ctx
	for _, v := range tx.views {
		if v.run != m.run {
			continue
		}
		p, _, err := v.pageAt(m.key, m.to)
		if err != nil {
			return err
		}
		p.touched = true // the turn that needs it is yet to come
		m.fetched.Store(p.charged != 0)
	}
	return nil
}

// Want adds the key to the next Tx.Fetch of its grain.
func (m *Miss) Want() {
	g := m.run.grain
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.wanted) < maxWanted {
		g.wanted = append(g.wanted, m)
	}
}

// Fetch caches the wanted keys of a fork's grain, with concurrent reads. It leaves out the values that
// cannot be read or are larger than a page. The turns that need those values miss again.
func (tx *Tx) Fetch(ctx context.Context) {
	var reads sync.WaitGroup
	defer reads.Wait()
	tx.lock()
	defer tx.unlock()
	durable := tx.shard.durable.Load()
	for _, v := range tx.views {
		var missing []*Miss
		for _, m := range tx.grain.wanted {
			if m.run == v.run && m.run.find(m.key, false) == nil {
				missing = append(missing, m)
				m.run.misses.singles++
			}
		}
		for some := range slices.Chunk(missing, fetchKeys) {
			reads.Go(func() { tx.fetch(ctx, some, durable) })
		}
	}
	tx.grain.wanted = nil
}

// fetch reads keys of one run, which were in gaps when the given commit was the latest durable one.
func (tx *Tx) fetch(ctx context.Context, misses []*Miss, durable uint64) {
	r, keys := misses[0].run, make([][]byte, len(misses))
	for i, m := range misses {
		keys[i] = m.key
	}
	tx.shard.Cache.misses.Add(uint64(len(keys)))
	pages, err := tx.shard.read(ctx, r.readSingles(keys, pageBytes))
	tx.lock()
	defer tx.unlock()
	if err != nil || tx.usable() != nil {
		return
	}
	for i, m := range misses {
		if pages[i] != nil {
			r.install(pages[i:i+1], durable)
			m.fetched.Store(true)
		}
	}
}
