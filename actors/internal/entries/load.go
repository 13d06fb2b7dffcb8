package entries

import (
	"bytes"
	"context"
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
	// maxSeekAhead limits the number of entries that are read for one miss during a long
	// iteration.
	maxSeekAhead = 512
	// aheadBytes is the expected size of an entry. A miss reads fewer entries if they are larger
	// than this.
	aheadBytes = 512
)

// pageAt returns the page that covers key. If the side is downward, it returns the page that
// covers the keys just below key instead. The caller must hold the grain's mutex. The result
// loaded reports whether pageAt released the mutex in order to read the store.
func (v *view) pageAt(key []byte, to side) (p *page, loaded bool, err error) {
	below := to == downward
	if v.finger != nil && v.finger.covers(key, below) {
		return v.finger, false, nil
	}
	i, covered := v.run.find(key, below)
	switch {
	case covered:
		v.finger = v.run.pages[i]
		v.finger.touched = true
		return v.finger, false, nil
	case v.tx.fork == nil:
		return nil, false, kind.ErrMiss
	}
	pages, err := v.load(i, key, to)
	if err != nil {
		return nil, true, err
	}
	v.finger = pages[slices.IndexFunc(pages, func(p *page) bool { return p.covers(key, below) })]
	return v.finger, true, nil
}

// load reads the entries near key from the store, and caches them if possible. It reads only
// within the gap that precedes page i.
func (v *view) load(i int, key []byte, to side) ([]*page, error) {
	r, s := v.run, v.tx.shard
	lo, hi := v.bounds()
	lo, hi = r.gap(i, lo, hi)
	l := loader{shard: s, prefix: r.prefix, most: r.ahead}
	r.ahead = min(2*r.ahead, maxAhead)
	if to != around {
		v.ahead = min(max(2*v.ahead, firstAhead), maxSeekAhead)
		l.most = max(l.most, v.ahead)
	}
	forgotten := r.forgotten

	v.tx.unlock()
	s.Cache.misses.Add(1)
	s.Cache.trim()
	pages, err := l.read(v.tx.fork.ctx, lo, key, hi, to)
	v.tx.lock()

	if closed := v.tx.usable(); closed != nil {
		return nil, closed
	}
	if err != nil {
		return nil, failure.Wrap(err, failure.StoreUnavailable, "the entries of %s could not be read from the store: %v", v.head.Name, err).After(time.Second)
	}
	r.install(pages, forgotten)
	return pages, nil
}

// loader reads the entries for one miss.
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
	ctx, cancel := context.WithTimeout(ctx, l.shard.ReadTimeout)
	defer cancel()
	select {
	case l.shard.Reads <- struct{}{}:
		defer func() { <-l.shard.Reads }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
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
		if l.all.hi = kind.KeyEnd; !bytes.Equal(hi, kind.KeyEnd) {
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
		if size += len(key) + len(value); n == l.most || (n > 0 && size > l.most*aheadBytes) {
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
