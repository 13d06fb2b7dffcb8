package collection

import (
	"bytes"
	"time"

	"github.com/RaduBerinde/btreemap"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

const (
	// maxDirect is the largest number of entries that trimming a feed deletes directly, without
	// the sweep. A feed of constant length thus costs one deletion per append.
	maxDirect = 64
	// maxPreserved limits the total size of the previous values that a node keeps for its
	// snapshots. Once the limit is exceeded, a snapshot fails if it grows beyond its equal share.
	maxPreserved = 32 << 20
)

var errOvertaken = failure.New(failure.Overloaded,
	"too many entries changed while the handler was reading them: a node keeps at most 32 MiB of old values for reads in progress; read fewer entries per call").After(time.Second)

// Apply makes the changes of the Tx visible and adds them to the next commit. It returns the
// number of bytes by which that commit grows. The argument g must be the Tx's grain, or a new
// Grain if the Tx has none.
func (tx *Tx) Apply(g *Grain) (size int) {
	s := tx.shard
	tx.Close()
	if !g.listed {
		g.listed, s.changed = true, append(s.changed, g)
		size = tx.overhead * (1 + len(g.heads))
	}
	g.mu.Lock()
	for _, v := range tx.views {
		if v.changed {
			size += g.apply(v)
		}
	}
	g.mu.Unlock()
	tx.Reset()
	s.Cache.trim()
	return size
}

// apply applies the changes to one collection.
func (g *Grain) apply(v *view) (size int) {
	i := g.index(v.head.Name)
	if i < 0 {
		i, g.heads, g.runs = len(g.heads), append(g.heads, record.Head{}), append(g.runs, nil)
	}
	head, r := v.head, v.run
	if r != nil {
		size = g.discard(v)
	}
	if r != nil && v.cleared {
		g.retire(r)
		r = nil
	}
	if r == nil && head.HasStored() {
		head.Generation, head.Version = g.shard.Next(), 0
		r = g.newRun(head.Generation)
		r.insert(&page{hi: kind.KeyEnd, commit: g.shard.commit})
	}
	if r != nil && v.overlay != nil {
		v.overlay.AscendFunc(btreemap.Min[[]byte](), btreemap.Max[[]byte](), func(key []byte, o override) bool {
			if o.exists || o.was.exists {
				if len(g.forks) > 0 && !head.IsFeed() {
					g.preserve(r, key, o.was)
				}
				r.write(key, o.change, head.IsFeed() && !o.was.exists)
				size += g.shard.add(g, r.prefix, key, o.change)
			}
			return true
		})
	}
	head.Version++
	if !head.HasStored() {
		if r != nil {
			g.retire(r)
		}
		head.Generation, head.Version, r = 0, 0, nil
	}
	g.heads[i], g.runs[i] = head, r
	return size
}

// discard logs the removal of the entries that a view has cleared or trimmed from its run.
func (g *Grain) discard(v *view) (size int) {
	s, r := g.shard, v.run
	gone, kept := v.base.Stored(), v.head.Stored()
	switch {
	case v.cleared:
	case gone.IsFeed() && kept.First() > gone.First():
		gone.Last, gone.Len = kept.First()-1, kept.First()-gone.First()
	default:
		return 0
	}
	if gone.IsFeed() && len(g.forks) == 0 {
		r.dropBelow(v.seqKey(scratchKey, gone.Last+1))
		if gone.Len <= maxDirect {
			for seq := gone.First(); seq <= gone.Last; seq++ {
				size += s.add(g, r.prefix, v.seqKey(scratchKey, seq), change{})
			}
			return size
		}
	}
	garbage, _ := gone.Entries(g.kind, g.key)
	return s.discard(g, garbage)
}

// retire frees the pages of a generation that has ended. If a snapshot may still need the pages,
// retire leaves them for the cache to evict.
func (g *Grain) retire(r *run) {
	if len(g.forks) == 0 {
		r.dropBelow(kind.KeyEnd)
	}
}

// preserve is called before an entry changes. It saves the old value in each snapshot that reads
// the run r.
func (g *Grain) preserve(r *run, key []byte, was change) {
	c, size := g.shard.Cache, int64(record.Overhead+len(key)+len(was.value))
	for _, tx := range g.forks {
		f := tx.fork
		if !f.readOnly || f.err != nil {
			continue
		}
		for _, v := range tx.views {
			if v.run != r {
				continue
			}
			if _, ok := v.overridden(key); ok {
				continue
			}
			v.override(bytes.Clone(key), override{change: change{bytes.Clone(was.value), was.exists}})
			f.preserved += size
			if c.preserved.Add(size) > maxPreserved && f.preserved > maxPreserved/c.snapshots.Load() {
				tx.endReads(errOvertaken)
			}
		}
	}
}
