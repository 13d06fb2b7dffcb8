package states

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
)

const (
	// checkedKeys is the number of an index's keys that one snapshot compares with the records.
	checkedKeys = 4096
	// A check rests checkRest times as long as it works.
	checkRest = 15
)

var errIndexDiffers = errors.New("the global index differs from the records")

// checkIndexes reviews the complete indexes on the schedule of the scrub, until ctx ends.
func (d *DB) checkIndexes(ctx context.Context) {
	brief := time.Now().Add(scrubDelay + scrubBrief)
	for pause := scrubDelay; wake.After(pause, ctx.Done()); pause = scrubEvery {
		complete := *d.global.complete.Load()
		for _, prefix := range slices.Sorted(maps.Keys(complete)) {
			if err := d.reviewIndex(ctx, complete[prefix], brief); err != nil && ctx.Err() == nil {
				d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "cannot check the global index", causeOf(err))
			}
		}
	}
}

// reviewIndex builds an index again if it differs from the records. Unless a whole check is due, it stops at the given time.
func (d *DB) reviewIndex(ctx context.Context, o *globalIndex, brief time.Time) error {
	var due bool
	err := d.betweenCheckpoints(ctx, func() error {
		due = time.Since(time.UnixMilli(o.CheckedAt)).Abs() >= scrubEvery
		return nil
	})
	began := time.Now()
	for from := o.Prefix; from != nil && err == nil; {
		if !due && time.Now().After(brief) {
			return nil
		}
		start := time.Now()
		if from, err = d.checkPiece(ctx, o, from); err == nil {
			err = pause(ctx, min(checkRest*time.Since(start), maxRest))
		}
	}
	if err != nil && !errors.Is(err, errIndexDiffers) {
		return err
	}
	return d.betweenCheckpoints(ctx, func() error {
		if err == nil {
			o.CheckedAt = began.UnixMilli()
			return nil
		}
		d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "the global index differs from the records, so pages may have been wrong; building it again",
			slog.String("prefix", string(o.Prefix)), problem.DamageRepaired.Recent())
		return d.restartIndex(o)
	})
}

// keySum identifies a set of keys with their shards.
type keySum struct {
	count int
	sum   uint64
}

func (s *keySum) add(shard uint32, key []byte) {
	s.count++
	s.sum += xxhash.Sum64(key) * (2*uint64(shard) + 1)
}

// checkPiece compares what readers find in a complete index and in the shards, from a key on. It returns the key with which
// to continue, or nil. It returns errIndexDiffers if there is a difference.
func (d *DB) checkPiece(ctx context.Context, o *globalIndex, from []byte) (next []byte, err error) {
	past, err := d.isolate()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, past.endIsolation()) }()
	past.tails.Load().keys = nil // the check is for Pebble's entries, and would only fill the cache
	var listed, stored keySum
	var last []byte
	keys := storage.KeyRange{From: from, To: prefixEnd(o.Prefix)}
	err = past.readIndex(ctx, o, storage.Merge{Ranges: []storage.KeyRange{keys}, Limit: math.MaxInt}, func(_ int, shard uint32, key, _ []byte) bool {
		if listed.count >= checkedKeys && !bytes.Equal(key, last) {
			next = bytes.Clone(key)
			return false
		}
		last = append(last[:0], key...)
		listed.add(shard, key)
		return true
	})
	if next != nil {
		keys.To = next
	}
	for shard := uint32(0); int(shard) < len(past.Active().shards) && err == nil; shard++ {
		err = past.Scan(ctx, Range{Shard: shard, From: keys.From, To: keys.To}, func(key, _ []byte) bool {
			stored.add(shard, key)
			return true
		})
	}
	if err == nil && listed != stored {
		return nil, errIndexDiffers
	}
	return next, err
}
