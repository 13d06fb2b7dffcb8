package states

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/internal/sys/wake"
)

// This file builds and removes merged orders; see "Merged orders" in doc.go.

const (
	// One piece of a build reads up to maxPiece bytes. A record counts as recordCost more, and a shard as seekCost.
	maxPiece, recordCost, seekCost = 4 << 20, 256, 4 << 10
	// piecePause is the least time between two pieces.
	piecePause = 10 * time.Millisecond
	// maxWanted limits the prefixes that wait for a build. Further ones are dropped, and a later read repeats them.
	maxWanted = 64
	// A build waits unless commits have room for 1/roomShare of the tables' size, so that reads never fill the disk.
	roomShare = 4
	// An order that nobody has read for unreadAfter is removed. It must outlast a monthly report.
	unreadAfter = 40 * 24 * time.Hour
)

var errNoRoom = errors.New("too little free disk space")

// pieceBytes returns the size of a piece, which follows the store's memory.
func (o *Options) pieceBytes() int {
	if o.TailBytes == 0 {
		return maxPiece
	}
	return int(min(o.TailBytes/4+1, maxPiece))
}

// want asks for the order of a prefix.
func (m *mergedOrders) want(prefix []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.wanted) < maxWanted && !slices.Contains(m.wanted, string(prefix)) {
		m.wanted = append(m.wanted, string(prefix))
		wake.Signal(m.asked)
	}
}

func (m *mergedOrders) takeWanted() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	wanted := m.wanted
	m.wanted = nil
	return wanted
}

// buildOrders builds the orders that readers want, until ctx ends. It works for at most a quarter of the time.
func (d *DB) buildOrders(ctx context.Context) {
	if d.merged.voided { // the entries may have keys that an earlier release has erased
		if err := d.pebble.Compact(ctx, []byte{kindMerged}, []byte{kindMerged + 1}, false); err != nil && ctx.Err() == nil {
			d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "cannot erase the outdated order of keys; the next purge will", causeOf(err))
		}
	}
	warnedOfRoom := false
	for ctx.Err() == nil {
		var more bool
		rest := piecePause
		err := d.betweenCheckpoints(ctx, func() (err error) {
			start := time.Now()
			more, err = d.buildSome(ctx)
			rest += restAfter(start)
			return err
		})
		switch {
		case errors.Is(err, errNoRoom):
			if !warnedOfRoom {
				d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "pages search each shard until the disk has room to sort the keys of all shards")
			}
			warnedOfRoom = true
			wake.After(upkeepRetry, ctx.Done())
		case err != nil && ctx.Err() == nil:
			d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "cannot sort the keys of all shards, retrying", causeOf(err))
			wake.After(upkeepRetry, ctx.Done())
		case more:
			wake.After(rest, ctx.Done())
		default:
			select {
			case <-d.merged.asked:
			case <-ctx.Done():
			}
		}
	}
}

// buildSome does one step of the builds, and reports whether there may be another. d.writing must be held.
func (d *DB) buildSome(ctx context.Context) (more bool, _ error) {
	wanted := d.merged.takeWanted()
	building := func(o *mergedOrder) bool { return o.Next != nil }
	if (len(wanted) > 0 || slices.ContainsFunc(d.merged.all, building)) && d.lacksRoom() {
		return false, errNoRoom
	}
	for _, prefix := range wanted {
		if err := d.addOrder([]byte(prefix)); err != nil {
			return false, err
		}
	}
	i := slices.IndexFunc(d.merged.all, building)
	if i < 0 {
		return false, nil
	}
	if d.strained() {
		return true, nil
	}
	o := d.merged.all[i]
	if err := d.buildPiece(o); err != nil || o.Next != nil {
		return true, err
	}
	d.merged.publish()
	d.o.Logger.LogAttrs(ctx, slog.LevelDebug, "sorted the keys of all shards", slog.String("prefix", string(o.Prefix)))
	d.tablesChanged.Store(true)
	_, err := d.pebble.AsyncFlush()
	return true, err
}

// strained reports whether a piece of a build could delay writes.
func (d *DB) strained() bool {
	return d.Frozen() || d.backlog.sublevels.Load() >= l0PacedSublevels/2
}

// lacksRoom reports whether a build could take the disk space of writes. The latest pieces are still in a memtable.
func (d *DB) lacksRoom() bool {
	return d.o.Room != nil && d.o.Room() < float64(d.TableBytes()/roomShare+d.o.memTableBytes())
}

// addOrder begins the build of an order, unless its keys overlap those of another. d.writing must be held.
func (d *DB) addOrder(prefix []byte) error {
	overlaps := func(o *mergedOrder) bool {
		return bytes.HasPrefix(prefix, o.Prefix) || bytes.HasPrefix(o.Prefix, prefix)
	}
	if prefixEnd(prefix) == nil || slices.ContainsFunc(d.merged.all, overlaps) {
		return nil
	}
	o := &mergedOrder{Prefix: prefix, Next: appendStateKey(nil, 0, prefix), ReadAt: time.Now().UnixMilli()}
	d.merged.all = append(d.merged.all, o)
	slices.SortFunc(d.merged.all, func(a, b *mergedOrder) int { return bytes.Compare(a.Prefix, b.Prefix) })
	return d.saveOrders(d.pebble.NewBatch())
}

// removeOrder deletes an order. The snapshots that have it can still read it. d.writing must be held.
func (d *DB) removeOrder(o *mergedOrder) error {
	d.merged.all = slices.DeleteFunc(d.merged.all, func(other *mergedOrder) bool { return other == o })
	d.merged.publish()
	batch := d.pebble.NewBatch()
	_ = batch.DeleteRange(appendMergedBound(nil, o.Prefix), appendMergedBound(nil, prefixEnd(o.Prefix)), nil) // only an indexed batch can fail
	return d.saveOrders(batch)
}

// saveOrders commits a batch together with the list of orders, and closes it. A failure ends the DB, because the list in
// memory is then wrong. d.writing must be held.
func (d *DB) saveOrders(batch *pebble.Batch) error {
	defer batch.Close()
	err := d.merged.addTo(batch, d.merged.position)
	if err == nil {
		err = batch.Commit(pebble.NoSync)
	}
	if err != nil {
		d.Fail(err)
	}
	return err
}

// buildPiece adds the keys of some records in Pebble to an order. d.writing must be held.
func (d *DB) buildPiece(o *mergedOrder) error {
	batch := d.pebble.NewBatch()
	next, err := d.listPiece(batch, o)
	if err != nil {
		return errors.Join(err, batch.Close())
	}
	o.Next = next
	o.CheckedAt = time.Now().UnixMilli()
	return d.saveOrders(batch)
}

// listPiece adds the entries for the records from o.Next on to a batch, and returns the next value of that field.
func (d *DB) listPiece(batch *pebble.Batch, o *mergedOrder) (next []byte, err error) {
	it, err := d.pebble.NewIter(nil)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	shard, _, _, _ := ParseKey(o.Next)
	room := d.o.pieceBytes()
	var entry []byte
	for next = o.Next; int(shard) < len(d.Active().shards); next = appendStateKey(nil, shard, o.Prefix) {
		if room <= 0 {
			return next, nil
		}
		it.SetBounds(next, appendStateKey(nil, shard, prefixEnd(o.Prefix)))
		for ok := it.First(); ok; ok = it.Next() {
			if room <= 0 {
				return bytes.Clone(it.Key()), nil
			}
			value := it.LazyValue()
			room -= recordCost + len(it.Key()) + value.Len()
			entry = appendMergedKey(entry[:0], shard, it.Key()[statePrefix:])
			_ = batch.Set(entry, nil, nil) // only an indexed batch can fail
		}
		if err := it.Error(); err != nil {
			return nil, err
		}
		room -= seekCost
		shard++
	}
	return nil, nil
}

// rewindBuilds moves each build back to the start of its shard, because its position may be a key that must be erased.
// d.writing must be held.
func (d *DB) rewindBuilds() error {
	rewound := false
	for _, o := range d.merged.all {
		if shard, _, _, building := ParseKey(o.Next); building {
			o.Next = appendStateKey(nil, shard, o.Prefix)
			rewound = true
		}
	}
	if !rewound {
		return nil
	}
	return d.saveOrders(d.pebble.NewBatch())
}
