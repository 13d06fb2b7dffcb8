package states

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/storage"
)

// Merge implements storage.Merger for the snapshot in a context. It finds no values.
func Merge(ctx context.Context, m storage.Merge, found storage.MergeFunc) error {
	d, ok := storage.SnapshotOf(ctx).(*DB)
	if !ok {
		return errors.ErrUnsupported
	}
	o := d.complete[string(m.Prefix)]
	if o == nil {
		return errors.ErrUnsupported
	}
	if err := d.readOrder(ctx, o, m, found); err != nil {
		return fmt.Errorf("read all shards: %w", err)
	}
	return nil
}

// readOrder is Merge for one of a snapshot's complete orders.
func (d *DB) readOrder(ctx context.Context, o *mergedOrder, m storage.Merge, found storage.MergeFunc) (err error) {
	it, err := d.newIter(nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	t := d.tails.Load()
	r := mergedRead{Merge: m, found: found, gaps: d.gaps, it: it, runs: make([]mergedRun, 0, 2)}
	if t.frozen != nil {
		r.runs = append(r.runs, mergedRun{tail: t.frozen.Tail, order: t.frozen.orderOf(o.Prefix), limit: noLimit})
	}
	r.runs = append(r.runs, mergedRun{tail: t.active, order: t.active.orderOf(o.Prefix), limit: t.limit})
	for i := 0; i < len(m.Ranges) && err == nil; i++ {
		err = r.readRange(ctx, i)
	}
	return cmp.Or(err, ctx.Err())
}

// mergedRead is a call of DB.readOrder.
type mergedRead struct {
	storage.Merge

	found storage.MergeFunc
	gaps  *gapReports
	it    *pebble.Iterator
	runs  []mergedRun // from older to newer
	// stored is the iterator's entry, while that is valid.
	stored       Item
	lower, upper []byte // the iterator's bounds
}

func (r *mergedRead) readRange(ctx context.Context, inRange int) error {
	keys := Range{From: r.Ranges[inRange].From, To: r.Ranges[inRange].To, Backward: r.Backward}
	if bytes.Compare(keys.From, keys.To) >= 0 {
		return nil
	}
	for i := range r.runs {
		r.runs[i].begin(keys, 1+min(r.Limit-1, firstItems)/len(r.Ranges)) // most of many ranges end early
	}
	r.lower, r.upper = appendMergedBound(r.lower[:0], keys.From), appendMergedBound(r.upper[:0], keys.To)
	r.it.SetBounds(r.lower, r.upper) // copies the bounds
	before := entriesPassed(r.it)
	cost, err := r.yieldKeys(ctx, inRange)
	cost.entries = entriesPassed(r.it) - before
	if r.gaps.note(cost, r.runs[len(r.runs)-1].tail) {
		r.gaps.addPassed(r.lower, r.upper, r.Backward, r.it)
	}
	return err
}

// yieldKeys passes on the keys of the range that the runs and the iterator are set to.
func (r *mergedRead) yieldKeys(ctx context.Context, inRange int) (cost scanCost, _ error) {
	start, advance := r.it.First, r.it.Next
	if r.Backward {
		start, advance = r.it.Last, r.it.Prev
	}
	valid := r.parse(start())
	for n := 1; ; n++ {
		if n%scanCheck == 0 && ctx.Err() != nil {
			return cost, ctx.Err()
		}
		if !valid && r.it.Error() != nil {
			return cost, r.it.Error()
		}
		next, ok := r.nextItem(valid)
		if !ok {
			return cost, nil
		}
		if r.leaveTails(&next) && next.Deleted {
			cost.deletions++
		}
		stored := valid && r.compare(&r.stored, &next) == 0
		if stored {
			cost.stored++
		}
		if !next.Deleted {
			cost.yielded++
			if !r.found(inRange, next.shard, next.Key, nil) || cost.yielded == int64(r.Limit) {
				return cost, nil
			}
		}
		if stored {
			valid = r.parse(advance())
		}
	}
}

// parse sets r.stored if the iterator is valid, and returns its argument.
func (r *mergedRead) parse(valid bool) bool {
	if valid {
		r.stored.Key, r.stored.shard = parseMergedKey(r.stored.Key[:0], r.it.Key())
	}
	return valid
}

// nextItem returns the first of the sources' next records. Among equal ones, it returns the newest.
func (r *mergedRead) nextItem(valid bool) (next Item, ok bool) {
	next, ok = r.stored, valid
	for i := range r.runs {
		if item := r.runs[i].peek(); item != nil && (!ok || r.compare(item, &next) <= 0) {
			next, ok = *item, true
		}
	}
	return next, ok
}

// leaveTails advances the runs that are at the result of nextItem, and reports whether that of the active tail was.
func (r *mergedRead) leaveTails(next *Item) (inActive bool) {
	for i := range r.runs {
		run := &r.runs[i]
		inActive = len(run.items) > 0 && r.compare(&run.items[0], next) == 0
		if inActive {
			run.items = run.items[1:]
		}
	}
	return inActive
}

// compare compares two records in the direction of the read.
func (r *mergedRead) compare(a, b *Item) int {
	if r.Backward {
		a, b = b, a
	}
	return cmp.Or(bytes.Compare(a.Key, b.Key), cmp.Compare(a.shard, b.shard))
}
