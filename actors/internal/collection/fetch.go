package collection

import (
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

// A Miss is a key of a large table that a turn has not found in the cache.
type Miss struct {
	run     *run
	key     []byte
	fetched atomic.Bool
}

// Fetched reports whether Tx.Fetch has read the key.
func (m *Miss) Fetched() bool { return m.fetched.Load() }

// Missed returns the Miss that ended the latest turn, or nil if that turn ended for another reason.
func (tx *Tx) Missed() *Miss { return tx.missed }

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
