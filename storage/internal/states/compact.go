package states

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/storage/internal/files"
)

// A store removes its deleted and overwritten records from Pebble's files in three steps. It calls
// Compact, opens the database again, and calls Tidy on the new DB. Only a new opening makes Pebble replace
// its MANIFEST, which has the first and the last key of every table that it has ever listed.

// ErrCompacted ends a DB so that it is opened again. It does not mean that anything has failed.
var ErrCompacted = errors.New("storage: reopening after a compaction")

// compactPoll is the interval at which a compaction checks whether old tables are gone.
const compactPoll = 20 * time.Millisecond

// AwaitCheckpoint waits until the tail that is frozen now, if any, is in Pebble.
func (d *DB) AwaitCheckpoint(ctx context.Context) error {
	for f := d.tails.Load().frozen; ; {
		wait, err := d.Room()
		if f == nil || d.tails.Load().frozen != f {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%w: %w", ErrBehind, err)
		}
		select {
		case <-wait:
		case <-d.stop:
			return files.ErrStopped
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Compact rewrites Pebble's tables until they hold no key or value that was deleted or overwritten in
// Pebble before the call. It returns the names of the current MANIFESTs, for Tidy.
func (d *DB) Compact(ctx context.Context) (manifests []string, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-d.stop:
			cancel()
		case <-ctx.Done():
		}
	}()
	if _, err := isolated(func() (struct{}, error) { return struct{}{}, d.compact(ctx) }); err != nil {
		return nil, fmt.Errorf("compact states: %w", errors.Join(err, d.Failure()))
	}
	names, err := d.fs.List(d.o.Dir)
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, "MANIFEST-") }), err
}

// compact moves all old records to the bottom level. A table of that level can still hold deleted data
// if Pebble has moved it there without rewriting it, or while a View was open.
func (d *DB) compact(ctx context.Context) error {
	first, last := []byte{0}, []byte{0xff} // outside the range of all keys
	var newest pebble.SeqNum
	for round := 0; ; round++ {
		levels, err := d.pebble.SSTables(pebble.WithProperties())
		if err != nil {
			return err
		}
		above, stale := false, false
		for level, tables := range levels {
			for _, t := range tables {
				if round == 0 {
					newest = max(newest, t.LargestSeqNum)
				}
				switch {
				case t.SmallestSeqNum > newest:
				case level < len(levels)-1:
					above = true
				case t.Properties.NumDeletions > 0 || t.Properties.SnapshotPinnedKeys > 0:
					stale = true
				}
			}
		}
		switch {
		case !above && !stale:
			return nil
		case round > 1 && d.views.Load() > 0:
			err = pause(ctx)
		case above:
			err = d.pebble.Compact(ctx, first, last, true)
		default: // the range between these two keys overlaps every table
			err = errors.Join(d.pebble.Delete(first, pebble.NoSync), d.pebble.Delete(last, pebble.NoSync), d.pebble.Compact(ctx, first, last, false))
		}
		if err != nil {
			return err
		}
	}
}

// Tidy deletes the MANIFESTs of an earlier opening, and waits until Pebble has deleted its obsolete tables.
func (d *DB) Tidy(ctx context.Context, manifests []string) error {
	for _, name := range manifests {
		if err := files.RemoveIfThere(d.fs, d.fs.PathJoin(d.o.Dir, name)); err != nil {
			return err
		}
	}
	var doubtful []string // tables that are obsolete, or are still being written
	for first := true; ; first = false {
		names, err := d.fs.List(d.o.Dir)
		if err != nil {
			return err
		}
		levels, err := d.pebble.SSTables()
		if err != nil {
			return err
		}
		live := make(map[string]bool)
		for _, t := range slices.Concat(levels...) {
			live[t.BackingSSTNum.String()+".sst"] = true
		}
		doubtful = slices.DeleteFunc(names, func(name string) bool {
			return !strings.HasSuffix(name, ".sst") || live[name] || (!first && !slices.Contains(doubtful, name))
		})
		if len(doubtful) == 0 {
			return files.SyncDir(d.fs.FS, d.o.Dir)
		}
		if err := errors.Join(pause(ctx), d.Failure()); err != nil {
			return fmt.Errorf("the obsolete table %s still exists: %w", doubtful[0], err)
		}
	}
}

func pause(ctx context.Context) error {
	timer := time.NewTimer(compactPoll)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}
