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
	"github.com/quern-io/quern/storage/internal/throttle"
)

// This file builds the global indexes of records that exist already; see "Global indexes" in doc.go.

const (
	// One piece of a build reads up to maxPiece bytes. A record counts as recordCost more, and a shard as seekCost.
	maxPiece, recordCost, seekCost = 4 << 20, 256, 4 << 10
	// piecePause is the least time between two pieces.
	piecePause = 10 * time.Millisecond
	// While writes are paced, the entries of a build get 1/buildShare of their rate.
	buildShare = 4
	// A build waits unless commits have room for 1/roomShare of the tables' size, so that it never fills the disk.
	roomShare = 4
)

var errNoRoom = errors.New("too little free disk space")

// pieceBytes returns the size of a piece, which follows the store's memory.
func (o *Options) pieceBytes() int {
	if o.TailBytes == 0 {
		return maxPiece
	}
	return int(min(o.TailBytes/4+1, maxPiece))
}

// buildIndexes completes the indexes until ctx ends. Its pauses depend on its work and not on how long that took, so that it also
// advances on a busy machine.
func (d *DB) buildIndexes(ctx context.Context) {
	if d.global.voided { // the entries may have keys that an earlier release has erased
		if err := d.pebble.Compact(ctx, []byte{kindGlobal}, []byte{kindGlobal + 1}, false); err != nil && ctx.Err() == nil {
			d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "cannot erase the outdated global index; the next purge will", causeOf(err))
		}
	}
	warnedOfRoom := false
	for ctx.Err() == nil {
		var more bool
		var written int
		err := d.betweenCheckpoints(ctx, func() (err error) {
			more, written, err = d.buildSome(ctx)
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
			wake.After(piecePause+time.Duration(float64(d.Pace())*buildShare*float64(written)/throttle.PaceBytes), ctx.Done())
		default:
			select {
			case <-d.global.restarted:
			case <-ctx.Done():
			}
		}
	}
}

// buildSome builds one piece of an index, and returns the number of bytes that it has written. It reports whether there may
// be another piece. d.writing must be held.
func (d *DB) buildSome(ctx context.Context) (more bool, written int, _ error) {
	i := slices.IndexFunc(d.global.all, (*globalIndex).building)
	if i < 0 {
		return false, 0, nil
	}
	if d.lacksRoom() {
		return false, 0, errNoRoom
	}
	o := d.global.all[i]
	written, err := d.buildPiece(o)
	if err != nil || o.building() {
		return true, written, err
	}
	d.global.publish()
	d.o.Logger.LogAttrs(ctx, slog.LevelInfo, "sorted the keys of all shards", slog.String("prefix", string(o.Prefix)))
	d.tablesChanged.Store(true)
	_, err = d.pebble.AsyncFlush()
	return true, written, err
}

// lacksRoom reports whether a build could take the disk space of writes. The latest pieces are still in a memtable.
func (d *DB) lacksRoom() bool {
	return d.o.Room != nil && d.o.Room() < float64(d.TableBytes()/roomShare+d.o.memTableBytes())
}

// restartIndex deletes the entries of an index, and has them built again. The snapshots that have the index can still read it.
// d.writing must be held.
func (d *DB) restartIndex(o *globalIndex) error {
	o.Next = appendStateKey(nil, 0, o.Prefix)
	d.global.publish()
	wake.Signal(d.global.restarted)
	batch := d.pebble.NewBatch()
	_ = batch.DeleteRange(appendGlobalBound(nil, o.Prefix), appendGlobalBound(nil, prefixEnd(o.Prefix)), nil) // only an indexed batch can fail
	return d.saveIndexes(batch)
}

// saveIndexes commits a batch together with the list of indexes, and closes it. A failure ends the DB, because the list in
// memory is then wrong. d.writing must be held.
func (d *DB) saveIndexes(batch *pebble.Batch) error {
	defer batch.Close()
	err := d.global.addTo(batch, d.global.position)
	if err == nil {
		err = batch.Commit(pebble.NoSync)
	}
	if err != nil {
		d.Fail(err)
	}
	return err
}

// buildPiece adds the keys of some records in Pebble to an index, and returns the size of their entries. d.writing must be held.
func (d *DB) buildPiece(o *globalIndex) (written int, _ error) {
	batch := d.pebble.NewBatch()
	next, err := d.listPiece(batch, o)
	if err != nil {
		return 0, errors.Join(err, batch.Close())
	}
	o.Next = next
	o.CheckedAt = time.Now().UnixMilli()
	written = batch.Len()
	return written, d.saveIndexes(batch)
}

// listPiece adds the entries for the records from o.Next on to a batch, and returns the next value of that field.
func (d *DB) listPiece(batch *pebble.Batch, o *globalIndex) (next []byte, err error) {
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
			entry = appendGlobalKey(entry[:0], shard, it.Key()[statePrefix:])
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
	for _, o := range d.global.all {
		if shard, _, _, building := ParseKey(o.Next); building {
			o.Next = appendStateKey(nil, shard, o.Prefix)
			rewound = true
		}
	}
	if !rewound {
		return nil
	}
	return d.saveIndexes(d.pebble.NewBatch())
}
