package collection

import (
	"bytes"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// A side says which entries a miss reads, relative to its key.
type side uint8

const (
	around side = iota
	upward
	downward
)

const (
	// A scan reads between minAhead and maxAhead entries on each side of its key. The first scan
	// reads firstAhead entries on each side.
	minAhead   = 8
	firstAhead = 32
	maxAhead   = 256
	// maxSingles is the number of single keys after which a lookup scans, however large its table is.
	maxSingles = 128
	// maxSeekAhead limits the number of entries that are read for one miss during a long
	// iteration.
	maxSeekAhead = 512
	// aheadBytes is the expected size of an entry. A miss reads fewer entries if they are larger
	// than this.
	aheadBytes = 512
)

// readAhead decides how much the next miss of a run reads.
type readAhead struct {
	// ahead is the number of entries that the next scan reads. Each scan doubles the number
	// and each eviction halves it. A collection that fits into the cache is thus eventually cached
	// completely, and a larger collection wastes few reads.
	ahead   int
	singles uint64 // the number of keys that were read alone since the last scan
	latest  *page  // the page for the key of the latest miss, if it is cached
}

// pageAt returns the page that covers key. If the side is downward, it returns the page that
// covers the keys just below key instead. The caller must hold the grain's mutex. The result
// loaded reports whether pageAt released the mutex in order to read the store.
func (v *view) pageAt(key []byte, to side) (p *page, loaded bool, err error) {
	v.tx.lookups++
	below := to == downward
	if v.lastPage != nil && v.lastPage.covers(key, below) {
		return v.lastPage, false, nil
	}
	v.lastPage = v.run.find(key, below)
	switch {
	case v.lastPage != nil:
		v.lastPage.touched = true
		return v.lastPage, false, nil
	case v.tx.fork == nil:
		v.tx.missed = &Miss{run: v.run, key: bytes.Clone(key), to: to, lookups: v.tx.lookups, single: to == around && v.large()}
		return nil, false, kind.ErrMiss
	}
	v.lastPage, err = v.load(key, to)
	return v.lastPage, true, err
}

// large reports whether the view is a table whose lookups may read single keys.
func (v *view) large() bool { return !v.base.IsFeed() && v.base.Len >= pageEntries }

// readsAlone reports whether a lookup that has missed reads only its own key, which costs a fraction
// of a scan. A lookup scans if the cache has room for the whole table, or if the key is next to the
// previous miss, which suggests that keys are used in order. It also scans now and then, because only
// a range can prove that new keys are absent.
func (v *view) readsAlone(key []byte) bool {
	h, c := &v.run.misses, v.tx.shard.Cache
	fits := int64(v.base.Len)*aheadBytes <= c.limit.Load()-c.used.Load()
	if fits || !v.large() || h.singles >= min(v.base.Len/pageEntries, maxSingles) {
		return false
	}
	before, after := v.run.neighbors(key, 0)
	return h.latest == nil || (h.latest != before && h.latest != after)
}

// load reads the page that pageAt has missed, and caches it if possible.
func (v *view) load(key []byte, to side) (*page, error) {
	r, s := v.run, v.tx.shard
	durable := s.durable.Load()
	read := v.plan(key, to)

	v.tx.unlock()
	s.Cache.misses.Add(1)
	pages, err := s.read(v.tx.fork.ctx, read)
	v.tx.lock()

	if closed := v.tx.usable(); closed != nil {
		return nil, closed
	}
	if err != nil {
		return nil, failure.Wrap(err, failure.StoreUnavailable, "the entries of %s could not be read from the store: %v", v.head.Name, err).After(time.Second)
	}
	r.install(pages, durable)
	p := pages[slices.IndexFunc(pages, func(p *page) bool { return p.covers(key, to == downward) })]
	if p.charged != 0 {
		r.misses.latest = p
	}
	return p, nil
}

// A storeRead reads pages from the store. It runs without the grain's mutex.
type storeRead func(context.Context) ([]*page, error)

// plan returns the read for a miss. The read covers no key whose latest change is not yet durable.
func (v *view) plan(key []byte, to side) storeRead {
	r, h := v.run, &v.run.misses
	if to == around && v.readsAlone(key) {
		h.singles++
		return r.readSingles([][]byte{key}, math.MaxInt)
	}
	l := loader{shard: v.tx.shard, prefix: r.prefix, most: h.ahead}
	h.ahead, h.singles = min(2*h.ahead, maxAhead), 0
	if to != around {
		v.ahead = min(max(2*v.ahead, firstAhead), maxSeekAhead)
		l.most = max(l.most, v.ahead)
	}
	lo, hi := v.bounds()
	before, after := r.neighbors(key, l.most)
	if before != nil && bytes.Compare(before.hi, lo) > 0 {
		lo = before.hi
	}
	if after != nil && bytes.Compare(after.lo, hi) < 0 {
		hi = after.lo
	}
	return func(ctx context.Context) ([]*page, error) { return l.read(ctx, lo, key, hi, to) }
}

// read makes room in the cache, and runs a read within the limits of Config.
func (s *Shard) read(ctx context.Context, read storeRead) ([]*page, error) {
	s.Cache.trim()
	ctx, cancel := context.WithTimeout(ctx, s.ReadTimeout)
	defer cancel()
	select {
	case s.Reads <- struct{}{}:
		defer func() { <-s.Reads }()
		return read(ctx)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// readSingles returns a read of one page for each key. The page is nil if the value is longer than
// maxValue.
func (r *run) readSingles(keys [][]byte, maxValue int) storeRead {
	return func(ctx context.Context) ([]*page, error) {
		pages, stored := make([]*page, len(keys)), make([][]byte, len(keys))
		for i, key := range keys {
			pages[i], stored[i] = newSingle(key), slices.Concat(r.prefix, key)
		}
		s := r.grain.shard
		return pages, s.Store.Read(ctx, s.ID, stored, func(i int, value []byte) {
			if len(value) > maxValue {
				pages[i] = nil
			} else {
				pages[i].insert(0, keys[i], value)
			}
		})
	}
}

// loader scans the entries for one miss.
type loader struct {
	shard  *Shard
	prefix []byte
	most   int  // the number of entries to read on each side
	all    page // the entries that have been read
}

// loadBuffers holds pages whose data and slots can be reused for the next miss. Reuse is safe
// because a loader returns only copies of the entries that it has collected.
var loadBuffers = sync.Pool{New: func() any { return new(page) }}

// read returns adjacent pages that cover one or both sides of key, within the range [lo, hi).
func (l *loader) read(ctx context.Context, lo, key, hi []byte, to side) (pages []*page, err error) {
	buffers, _ := loadBuffers.Get().(*page)
	l.all.data, l.all.slots = buffers.data[:0], buffers.slots[:0]
	defer func() {
		buffers.data, buffers.slots = l.all.data, l.all.slots
		loadBuffers.Put(buffers)
	}()
	l.all.lo = bytes.Clone(key)
	l.all.hi = l.all.lo
	if to != upward && bytes.Compare(lo, key) < 0 {
		l.all.lo = bytes.Clone(lo)
		stop := func(next []byte) { l.all.lo = successor(next) }
		if err := l.shard.Store.ScanBackward(ctx, l.shard.ID, l.storeKey(lo), l.storeKey(key), l.collect(stop)); err != nil {
			return nil, err
		}
		slices.Reverse(l.all.slots)
	}
	if to != downward {
		l.all.hi = kind.KeyEnd
		if !bytes.Equal(hi, kind.KeyEnd) {
			l.all.hi = bytes.Clone(hi)
		}
		stop := func(next []byte) { l.all.hi = bytes.Clone(next) }
		if err := l.shard.Store.Scan(ctx, l.shard.ID, l.storeKey(key), l.storeKey(hi), l.collect(stop)); err != nil {
			return nil, err
		}
	}
	return l.all.cut(), nil
}

// storeKey converts a bound of a range to a key in the store.
func (l *loader) storeKey(key []byte) []byte {
	if bytes.Equal(key, kind.KeyEnd) {
		return record.PrefixEnd(l.prefix)
	}
	return slices.Concat(l.prefix, key)
}

// collect returns the callback for the scan of one side. The callback accepts at least one entry.
// When it has enough entries, it calls stop with the first key that it leaves out.
func (l *loader) collect(stop func(next []byte)) func(key, value []byte) bool {
	n, size := 0, 0
	return func(key, value []byte) bool {
		key = key[len(l.prefix):]
		size += len(key) + len(value)
		if n == l.most || (n > 0 && size > l.most*aheadBytes) {
			stop(key)
			return false
		}
		n++
		p := &l.all
		p.slots = append(p.slots, slot{uint32(len(p.data)), uint32(len(key)), uint32(len(value))})
		p.data = append(append(p.data, key...), value...)
		return true
	}
}
