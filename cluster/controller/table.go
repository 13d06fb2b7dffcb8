package controller

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
)

// wholeEvery, stretched for the size of the cluster, is the shortest interval at which unexplained
// changes cause reads of the whole table.
const wholeEvery = 250 * time.Millisecond

// A reading is the whole table or an excerpt of it. In both cases, Index is an index that the whole
// table has had.
type reading struct {
	cluster.Table

	// If excerpt is set, only the locks of these shards were read.
	excerpt bool
	shards  []uint32
}

// omitted marks the locks that were not read. It returns nil for the whole table.
func (r *reading) omitted(shards uint32) []bool {
	if !r.excerpt {
		return nil
	}
	omitted := slices.Repeat([]bool{true}, int(shards))
	for _, shard := range r.shards {
		omitted[shard] = false
	}
	return omitted
}

// mergeLocks returns the locks that were read, together with the known locks that were omitted.
func mergeLocks(known, read []cluster.ShardLock, omitted []bool) []cluster.ShardLock {
	if omitted == nil {
		return read
	}
	locks := slices.DeleteFunc(slices.Clone(known), func(l cluster.ShardLock) bool {
		return int(l.Shard) >= len(omitted) || !omitted[l.Shard]
	})
	locks = append(locks, read...)
	slices.SortFunc(locks, func(x, y cluster.ShardLock) int { return cmp.Compare(x.Shard, y.Shard) })
	return locks
}

// tableWatch is the state of the goroutine that reads the table.
type tableWatch struct {
	ctl  *Controller
	last reading
	// blocks is set if the next read may wait for a change. It is cleared after an error or an
	// interruption, because only a read without an index is certain to reveal whether the authority
	// has lost data in the meantime.
	blocks bool
	// fell is set from when the table's index is seen to decrease until the whole table has been read.
	fell bool
	// explained is the last index of the table that was also the index of an entry that was read. If
	// the table has a higher index, its last change concerned a lock outside the focus.
	explained uint64
	// wholeAt is when the whole table was last read. It is next read at routineAt or at surpriseAt,
	// whichever is earlier. The first is set once the table has changed at all, and the second is set
	// while the last change is unexplained or the focus is partial.
	wholeAt, routineAt, surpriseAt time.Time
}

// watchTable reads the table repeatedly until ctx is done.
func (ctl *Controller) watchTable(ctx context.Context) {
	w := tableWatch{ctl: ctl}
	for again := (retryPause{}); ctx.Err() == nil; {
		large := ctl.large() && w.last.Record != nil
		next := w.nextTable
		if large {
			next = w.nextExcerpt
		}
		cut, err := next(ctx)
		w.blocks = err == nil
		switch {
		case err == nil:
			again = retryPause{}
			w.deliver(ctx, large)
		case !cut:
			ctl.events.post(func(c *core) { c.tableFailed("table", err) })
			again.waitOr(ctx, ctl.jitter, ctl.rereadTableNow)
		}
	}
}

// deliver passes the last reading to the loop. If the next read depends on the focus, deliver waits
// until the focus reflects that reading.
func (w *tableWatch) deliver(ctx context.Context, needsFocus bool) {
	ctl, r := w.ctl, w.last
	w.last.IndexReset = false // the reading may be delivered again
	takeSignal(ctl.focusUpdated)
	ctl.events.post(func(c *core) { c.readTable(r) })
	if needsFocus {
		wake.AfterOrSignal(callTimeout, ctl.focusUpdated, ctx.Done())
		w.blocks = !takeSignal(ctl.rereadTableNow)
	}
}

// await makes a read that may wait for a change, and that the loop can interrupt. If the read fails
// because it was interrupted, cut is true.
func (w *tableWatch) await(ctx context.Context, call string, wait time.Duration, read func(context.Context, cluster.Watch) error) (cut bool, err error) {
	watch := cluster.Watch{Wait: wait}
	if w.blocks {
		watch.Index = w.last.Index
	}
	timeout := callTimeout
	if w.ctl.unanswered.Load() { // the read is interrupted as soon as another call succeeds
		timeout = patientTimeout
	}
	try, cancel := context.WithTimeout(ctx, wait+wait/16+timeout)
	defer cancel()
	stop := w.ctl.cancelOn(try, cancel, w.ctl.rereadTableNow)
	err = read(try, watch)
	if cut = stop() && ctx.Err() == nil; err == nil || !cut {
		w.ctl.noteCall(call, err)
	}
	return cut, err
}

// nextTable waits for a change and reads the whole table, both in one request.
func (w *tableWatch) nextTable(ctx context.Context) (cut bool, err error) {
	w.blocks = w.blocks && !w.last.excerpt // the omitted locks may have changed already
	return w.await(ctx, "table", w.ctl.focus.Load().wait, func(ctx context.Context, watch cluster.Watch) error {
		t, err := w.ctl.cfg.Authority.Table(ctx, watch)
		if err == nil {
			w.haveWhole(t)
		}
		return err
	})
}

// nextExcerpt waits for the table's index to change, and then reads as little as possible.
func (w *tableWatch) nextExcerpt(ctx context.Context) (cut bool, err error) {
	ctl := w.ctl
	if w.last.excerpt && ctl.focus.Load().partial {
		w.hastenWhole()
	}
	var index uint64
	cut, err = w.await(ctx, "table_index", w.untilWhole(ctl.focus.Load().wait), func(ctx context.Context, watch cluster.Watch) (err error) {
		index, err = ctl.cfg.Authority.TableIndex(ctx, watch)
		return err
	})
	if err != nil {
		return cut, err
	}
	if index > w.last.Index && !ctl.focus.Load().urgent && w.blocks && !cut {
		wake.AfterOrSignal(ctl.readPause(), ctl.rereadTableNow, ctx.Done())
	}
	switch f := ctl.focus.Load(); {
	case w.fell || index < w.last.Index:
		return false, w.readWhole(ctx, true)
	case w.untilWhole(maxWait) <= 0:
		return false, w.readWhole(ctx, false)
	case index == w.last.Index && (!w.last.excerpt || f.within(w.last.shards)):
		return false, nil // the last reading is still true
	case len(f.shards) > cluster.MaxExcerpt:
		return false, w.readWhole(ctx, false)
	default:
		return false, w.readExcerpt(ctx, index, f.shards)
	}
}

// untilWhole returns the time until the whole table is due to be read, but at most the given limit.
func (w *tableWatch) untilWhole(limit time.Duration) time.Duration {
	for _, at := range []time.Time{w.routineAt, w.surpriseAt} {
		if !at.IsZero() {
			limit = min(limit, time.Until(at))
		}
	}
	return max(limit, 0)
}

// readWhole reads the whole table without waiting. The argument "fell" is true if the table's index
// has decreased since the last reading.
func (w *tableWatch) readWhole(ctx context.Context, fell bool) error {
	w.fell = w.fell || fell
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	t, err := w.ctl.cfg.Authority.Table(ctx, cluster.Watch{})
	w.ctl.noteCall("table", err)
	if err != nil {
		return err
	}
	t.IndexReset = t.Index < w.last.Index
	w.haveWhole(t)
	return nil
}

func (w *tableWatch) haveWhole(t cluster.Table) {
	t.IndexReset, w.fell = t.IndexReset || w.fell, false
	w.last, w.explained = reading{Table: t}, t.Index
	w.wholeAt = time.Now()
	w.routineAt = time.Time{}
	w.surpriseAt = time.Time{}
}

// readExcerpt reads the locks of the given shards, after the table was seen to have the given index.
// If there is a sign that the authority has lost data, readExcerpt reads the whole table instead.
func (w *tableWatch) readExcerpt(ctx context.Context, index uint64, shards []uint32) error {
	ctl := w.ctl
	try, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	t, err := ctl.cfg.Authority.Excerpt(try, shards)
	ctl.noteCall("excerpt", err)
	if err != nil {
		return err
	}
	if t.Record == nil || *t.Record != *w.last.Record {
		return w.readWhole(ctx, false)
	}
	if t.Index < index {
		// The excerpt would look the same if a snapshot had been restored since the index was read.
		now, err := ctl.cfg.Authority.TableIndex(try, cluster.Watch{})
		ctl.noteCall("table_index", err)
		if err != nil {
			return err
		}
		if now < index {
			return w.readWhole(ctx, true)
		}
	}
	w.scheduleWhole(index, t.Index)
	t.Index = max(t.Index, index)
	w.last = reading{Table: t, excerpt: true, shards: shards}
	return nil
}

// scheduleWhole decides when to read the whole table, given the indexes of the table and of an
// excerpt.
func (w *tableWatch) scheduleWhole(table, excerpt uint64) {
	ctl := w.ctl
	if w.routineAt.IsZero() {
		w.routineAt = time.Now().Add(ctl.jitter.between(maxWait/2, maxWait))
	}
	switch {
	case excerpt >= table:
		w.explained = excerpt
		if !ctl.focus.Load().partial {
			w.surpriseAt = time.Time{}
		}
	case table > w.explained:
		w.hastenWhole()
	}
}

// hastenWhole schedules an early read of the whole table, unless one is already scheduled. The read
// waits at least for a pause, because the list of members arrives separately and may widen the focus.
func (w *tableWatch) hastenWhole() {
	if ctl := w.ctl; w.surpriseAt.IsZero() {
		rest := min(ctl.stretch(wholeEvery), maxWait/2) - time.Since(w.wholeAt)
		w.surpriseAt = time.Now().Add(max(rest, ctl.maxReadPause()) + ctl.readPause())
	}
}
