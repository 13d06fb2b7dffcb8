package states

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/storage"
)

// Survey implements storage.Surveyor. Consecutive ranges share one iterator, which keeps its tables open.
// Each record is found only once, even if the DB is replaced meanwhile.
func (r Reader) Survey(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) error {
	s := survey{probes: probes, found: found, ahead: readAhead{length: len(probes)}}
	return r(func(d *DB) error {
		for s.next < len(probes) {
			run := s.scanRanges
			if probes[s.next].Limit == 0 {
				run = s.readKeys
			}
			if err := run(ctx, d); err != nil {
				return err
			}
		}
		return nil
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
}

func (s *survey) probe(i int) storage.Probe { return s.probes[i] }

// readKeys runs the next probes, which read single records.
func (s *survey) readKeys(_ context.Context, d *DB) error {
	first := s.next
	keys := storage.AscendingKeys(s.probes[first:])
	found := func(i int, value []byte) { s.found(first+i, keys[i], value) }
	waited := func(i int, wait time.Duration) { s.ahead.after(d, first+i, wait, s.probe) }
	done, err := d.read(s.probes[first].Shard, keys, first >= s.ahead.end, found, waited)
	s.next += done
	return err
}

// scanRanges runs the next probes, up to one that reads a single record.
func (s *survey) scanRanges(ctx context.Context, d *DB) (err error) {
	s.ahead.begin(d, s.next, &d.waits.ranges, s.probe)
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
	for ; s.next < len(s.probes) && s.probes[s.next].Limit != 0; s.next++ {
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
				s.ahead.after(d, s.next, disk.lap(it), s.probe)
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
	return s.count < p.Limit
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
