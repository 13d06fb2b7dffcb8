package states

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/storage"
)

var errInterrupted = errors.New("the state database was reopened during a scan")

// ScanKeys implements storage.KeyScanner. It fails if the DB is replaced after a key has been found.
func (r Reader) ScanKeys(
	ctx context.Context, shards []uint32, ranges []storage.KeyRange, found func(inRange int, key []byte),
) error {
	s := keyScan{ranges: ranges, found: found, active: make([][]Item, len(ranges))}
	return r(func(d *DB) error {
		if s.begun {
			return errInterrupted
		}
		return s.run(ctx, d, shards)
	})
}

// keyScan is a call of Reader.ScanKeys. Of its three sources, only the active tail changes. It is therefore enough
// to copy a shard's part of that tail at one moment.
type keyScan struct {
	ranges []storage.KeyRange
	found  func(inRange int, key []byte)
	begun  bool // found has been called
	// active holds the sorted records of each range in the active tail.
	active [][]Item
	// Each range of Pebble is read from cached if possible, and otherwise from recorder.
	cached   listIterator
	recorder keyRecorder
	// These are buffers.
	slots        []slot
	lower, upper []byte
}

func (s *keyScan) run(ctx context.Context, d *DB, shards []uint32) (err error) {
	t, it, err := d.sources()
	if err != nil {
		return fmt.Errorf("scan keys: %w", err)
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	s.cached = listIterator{cache: t.keys}
	s.recorder = keyRecorder{Iterator: it, most: t.keys.maxList()}
	ahead := readAhead{length: len(shards) * len(s.ranges)}
	probe := func(i int) storage.Probe {
		keys := s.ranges[i%len(s.ranges)]
		return storage.Probe{Shard: shards[i/len(s.ranges)], From: keys.From, To: keys.To, Limit: math.MaxInt}
	}
	var disk diskTimer
	for n, shard := range shards {
		s.copyActive(t.active, shard, t.limit)
		for i := range s.ranges {
			if err := s.scanRange(ctx, d, t, shard, i); err != nil {
				return err
			}
			ahead.note(disk.lap(it))
			if next := n*len(s.ranges) + i + 1; ahead.due(next) {
				// The helpers have another moment than s.active, so they only fill the operating system's cache.
				ahead.run(ctx, d, next, probe, func(int, []byte, []byte) {})
			}
		}
	}
	return ctx.Err()
}

// sources returns the tails, and an iterator that has nothing of the active tail.
func (d *DB) sources() (*tails, *pebble.Iterator, error) {
	for {
		t := d.tails.Load()
		it, err := d.newIter(nil)
		if err != nil || d.tails.Load() == t {
			return t, it, err
		}
		if err := it.Close(); err != nil {
			return nil, nil, err
		}
	}
}

func (s *keyScan) scanRange(ctx context.Context, d *DB, t *tails, shard uint32, i int) error {
	r := Range{Shard: shard, From: s.ranges[i].From, To: s.ranges[i].To}
	if bytes.Compare(r.From, r.To) >= 0 {
		return nil
	}
	s.lower = appendStateKey(s.lower[:0], shard, r.From)
	s.upper = appendStateKey(s.upper[:0], shard, r.To)
	frozen := &noRun
	if t.frozen != nil {
		frozen = newRun(t.frozen.Tail, r, firstItems, noLimit)
		defer frozen.end()
	}
	active := &run{tail: t.active, items: s.active[i]}
	yield := func(key, _ []byte) bool {
		s.begun = true
		s.found(i, key)
		return true
	}
	if s.cached.open(s.lower, s.upper) {
		return d.merge(ctx, &r, active, frozen, &s.cached, yield)
	}
	s.recorder.reset(s.lower, s.upper)
	if err := d.merge(ctx, &r, active, frozen, &s.recorder, yield); err != nil {
		return err
	}
	t.keys.add(&s.recorder.list)
	return nil
}

// copyActive sets s.active. It blocks the writer only to look up a few keys, or to copy the shard's hash table.
func (s *keyScan) copyActive(t *Tail, shard uint32, limit uint64) {
	if len(s.ranges) <= maxItems && s.lookUpFew(t, &t.shards[shard], limit) {
		return
	}
	of := &t.shards[shard]
	of.mu.RLock()
	s.slots = append(s.slots[:0], of.slots...)
	for i := range s.slots {
		s.slots[i].ref = of.visible(s.slots[i].ref, limit)
	}
	chunks := *t.chunks.Load()
	of.mu.RUnlock()
	s.slots = slices.DeleteFunc(s.slots, func(e slot) bool { return e.ref == 0 })
	if len(s.ranges) > fewRanges {
		s.distribute(chunks)
		return
	}
	for i, keys := range s.ranges {
		r := Range{From: keys.From, To: keys.To}
		s.active[i] = s.active[i][:0]
		for _, e := range s.slots {
			if item := itemAt(chunks, e.ref); r.contains(item.Key) {
				s.active[i] = append(s.active[i], item)
			}
		}
		sortItems(s.active[i])
	}
}

// fewRanges is the number of passes over a tail's records that take about as long as sorting them.
const fewRanges = 16

// distribute sets s.active from s.slots, for many ranges.
func (s *keyScan) distribute(chunks [][]byte) {
	all := make([]Item, len(s.slots))
	for i, e := range s.slots {
		all[i] = itemAt(chunks, e.ref)
	}
	sortItems(all)
	compare := func(item Item, key []byte) int { return bytes.Compare(item.Key, key) }
	for i, keys := range s.ranges {
		first, _ := slices.BinarySearchFunc(all, keys.From, compare)
		n, _ := slices.BinarySearchFunc(all[first:], keys.To, compare)
		s.active[i] = append(s.active[i][:0], all[first:first+n]...)
	}
}

// lookUpFew is copyActive for ranges that have at most maxItems records in the tail. It reports whether they have.
func (s *keyScan) lookUpFew(t *Tail, of *shardTail, limit uint64) bool {
	of.order.mu.Lock()
	defer of.order.mu.Unlock()
	of.mu.Lock()
	defer of.mu.Unlock()
	for i := range s.active {
		s.active[i] = s.active[i][:0]
	}
	if of.count == 0 {
		return true
	}
	t.sort(of)
	room := maxItems
	for i, keys := range s.ranges {
		of.order.walk(Range{From: keys.From, To: keys.To}, func(key []byte) bool {
			if _, deleted, found := of.get(of.order.chunks, xxhash.Sum64(key), key, limit); found {
				s.active[i] = append(s.active[i], Item{Key: key, Deleted: deleted})
			}
			room--
			return room >= 0
		})
	}
	return room >= 0
}
