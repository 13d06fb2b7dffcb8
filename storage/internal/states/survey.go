package states

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/quern-io/quern/storage"
)

// Survey implements storage.Surveyor. Consecutive ranges share one iterator, which keeps its tables open.
// Each record is found only once, even if the DB is replaced meanwhile.
func (r Reader) Survey(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) error {
	s := survey{probes: probes, found: found, ahead: readAhead{length: len(probes)}}
	return r(func(d *DB) error {
		if s.next < len(probes) && probes[s.next].Limit != 0 {
			s.ahead.recall(&d.waits.ranges)
		}
		return s.run(ctx, d)
	})
}

// survey is the progress of Reader.Survey.
type survey struct {
	probes []storage.Probe
	found  func(probe int, key, value []byte)
	next   int    // the first probe that is not complete
	count  int    // the number of records that this probe has found
	last   []byte // the key of the last of those records
	ahead  readAhead
	// abandoned ends the current range early. Only a helper sets it.
	abandoned bool
	// lookups serves the single records of all shards in a snapshot, whose tails and tables never change.
	lookups cursor
	keys    [][]byte // a buffer
}

func (s *survey) probe(i int) storage.Probe { return s.probes[i] }

func (s *survey) run(ctx context.Context, d *DB) (err error) {
	defer func() { err = cmp.Or(err, s.lookups.close()) }()
	for s.next < len(s.probes) && err == nil {
		switch {
		case s.helpersDue():
			s.next = s.ahead.run(ctx, d, s.next, s.probe, s.found)
		case s.probes[s.next].Limit == 0:
			err = s.readKeys(d)
		default:
			err = s.scanRanges(ctx, d)
		}
	}
	return err
}

// helpersDue is false within a range, because a helper would repeat its first records.
func (s *survey) helpersDue() bool { return s.count == 0 && s.ahead.due(s.next) }

// readKeys runs the next probes, which read single records.
func (s *survey) readKeys(d *DB) (err error) {
	s.keys = storage.AscendingKeys(s.keys, s.probes[s.next:])
	found := func(i int, value []byte) { s.found(i, s.probes[i].From, value) }
	var shared *cursor
	if d.base != nil && len(s.keys) < manyKeys {
		shared = &s.lookups
	}
	s.next, err = d.read(s.probes[s.next].Shard, s.keys, s.next, &s.ahead, shared, found)
	return err
}

// scanRanges runs the next probes, until one reads a single record or helpers are due.
func (s *survey) scanRanges(ctx context.Context, d *DB) (err error) {
	t := d.tails.Load()
	it, err := d.newIter(nil)
	if err != nil {
		return fmt.Errorf("survey: %w", err)
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	if d.tails.Load() != t { // these tails might hide a part of a commit that the iterator has
		return nil
	}
	cached := &listIterator{cache: t.keys}
	var lower, upper []byte
	var disk diskTimer
	for ; s.next < len(s.probes) && s.probes[s.next].Limit != 0 && !s.helpersDue(); s.next++ {
		p := &s.probes[s.next]
		keys := Range{Shard: p.Shard, From: p.From, To: p.To, Backward: p.Backward}
		if s.count > 0 {
			keys.skip(s.last)
		}
		if bytes.Compare(keys.From, keys.To) < 0 {
			lower = appendStateKey(lower[:0], p.Shard, keys.From)
			upper = appendStateKey(upper[:0], p.Shard, keys.To)
			var stored iterator = cached
			if p.Values || !cached.open(lower, upper) {
				stored = it
				it.SetBounds(lower, upper) // copies the bounds
			}
			if err := d.scan(ctx, t, stored, keys, min(p.Limit, firstItems), s.yield); err != nil {
				return err
			}
			if stored == it {
				s.ahead.note(disk.lap(it))
			}
		}
		s.count = 0
	}
	return ctx.Err()
}

// yield takes a record of the current range.
func (s *survey) yield(key, value []byte) bool {
	p := &s.probes[s.next]
	if !p.Values {
		value = nil
	}
	s.found(s.next, key, value)
	s.count++
	s.last = append(s.last[:0], key...)
	return s.count < p.Limit && !s.abandoned
}

// scan yields the records of a range from the tails and from an iterator that has the range's bounds. It first
// fetches the given number of records from each tail.
func (d *DB) scan(ctx context.Context, t *tails, it iterator, r Range, first int, yield func(key, value []byte) bool) error {
	active := newRun(t.active, r, first, t.limit)
	defer active.end()
	frozen := &noRun
	if t.frozen != nil {
		frozen = newRun(t.frozen.Tail, r, first, noLimit)
		defer frozen.end()
	}
	return d.merge(ctx, &r, active, frozen, it, yield)
}
