package states

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/files"
)

// A store removes its deleted and overwritten records from Pebble's files in three steps. It calls
// Compact, opens the database again, and calls Tidy on the new DB. Only a new opening makes Pebble replace
// its MANIFEST, which has the first and the last key of every table that it has ever listed.

// ErrCompacted ends a DB so that it is opened again. It does not mean that anything has failed.
var ErrCompacted = errors.New("storage: reopening after a compaction")

// compactPoll is the interval at which a compaction checks whether old tables are gone.
const compactPoll = 20 * time.Millisecond

// fullPatience is how long a checkpoint is awaited although Pebble reports a full disk. The report may be about
// a large compaction, which the deletions in this very checkpoint will make small.
const fullPatience = 20 * time.Second

// A compaction that finds the disk full is repeated fullRetries times, after fullRetryDelay each. One of Pebble's
// own compactions may have taken the remaining space, and gives it back when it fails.
const fullRetries, fullRetryDelay = 3, time.Second

// AwaitCheckpoint waits until the tail that is frozen now, if any, is in Pebble.
func (d *DB) AwaitCheckpoint(ctx context.Context) error {
	patience := time.NewTimer(fullPatience)
	defer patience.Stop()
	patient := true
	for f := d.tails.Load().frozen; ; {
		wait, err := d.Room()
		if f == nil || d.tails.Load().frozen != f {
			return nil
		}
		if err != nil && (!patient || !files.IsFull(err)) {
			return fmt.Errorf("%w: %w", ErrBehind, err)
		}
		select {
		case <-wait:
		case <-patience.C:
			patient = false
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
	// The ends of reported gaps and of range deletions may be keys that must be erased.
	d.compacting.Add(1)
	defer d.compacting.Add(-1)
	defer d.gaps.take()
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
	if err := d.betweenCheckpoints(ctx, func() error { return errors.Join(d.rewindBuilds(), d.flushBridges(ctx)) }); err != nil {
		return err
	}
	var newest pebble.SeqNum
	retries := 0
	for pass := 0; ; pass++ {
		levels, err := d.pebble.SSTables(pebble.WithProperties())
		if err != nil {
			return err
		}
		if pass == 0 {
			for _, t := range slices.Concat(levels...) {
				newest = max(newest, t.LargestSeqNum)
			}
		}
		old := func(t pebble.SSTableInfo) bool { return t.SmallestSeqNum <= newest }
		stale := func(t pebble.SSTableInfo) bool { return old(t) && hasDeadEntries(t) }
		bottom := levels[len(levels)-1]
		switch above := slices.Concat(levels[:len(levels)-1]...); {
		case !slices.ContainsFunc(above, old) && !slices.ContainsFunc(bottom, stale):
			return nil
		case pass > 1 && d.views.Load() > 0:
			err = pause(ctx, compactPoll)
		default:
			err = d.compactRanges(ctx, bottom, stale)
		}
		if files.IsFull(err) && retries < fullRetries {
			retries++
			err = pause(ctx, fullRetryDelay)
		}
		if err != nil {
			return err
		}
	}
}

// hasDeadEntries reports whether a table has deletions, or old values that were kept for a View.
func hasDeadEntries(t pebble.SSTableInfo) bool {
	return t.Properties.NumDeletions > 0 || t.Properties.SnapshotPinnedKeys > 0
}

// flushBridges moves any range deletions from the memtable into a table. d.writing must be held.
func (d *DB) flushBridges(ctx context.Context) error {
	flushed, err := d.pebble.AsyncFlush()
	if err != nil {
		return err
	}
	return d.unlessFailing(ctx, func(ctx context.Context) error {
		select {
		case <-flushed:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

// rangesOf divides all keys into one range for each table of the bottom level, and one for the rest.
func rangesOf(bottom []pebble.SSTableInfo) (ranges []keyRange) {
	from, last := "\x00", "\xff" // outside the range of all keys
	for _, t := range bottom {
		to := string(t.Largest.UserKey)
		if !t.Largest.IsExclusiveSentinel() { // which ends a range deletion
			to += "\x00"
		}
		ranges = append(ranges, keyRange{from, to})
		from = to
	}
	return append(ranges, keyRange{from, last})
}

// compactRanges compacts all keys.
func (d *DB) compactRanges(ctx context.Context, bottom []pebble.SSTableInfo, stale func(pebble.SSTableInfo) bool) error {
	for i, r := range rangesOf(bottom) {
		var rewritten []byte
		if i < len(bottom) && stale(bottom[i]) {
			rewritten = bottom[i].Smallest.UserKey
		}
		if err := d.compactRange(ctx, []byte(r.from), []byte(r.to), rewritten); err != nil {
			return err
		}
	}
	return nil
}

// compactRange compacts one range between two checkpoints. Pebble prefers its own compactions to a requested
// one, so a steady series of checkpoints could postpone the request forever.
//
// Pebble rewrites a table of the bottom level only to merge a newer one into it. To cause that, the key
// rewritten is first written again, unless it is nil.
func (d *DB) compactRange(ctx context.Context, from, to, rewritten []byte) error {
	return d.betweenCheckpoints(ctx, func() error {
		if rewritten != nil {
			if err := d.rewrite(rewritten); err != nil {
				return err
			}
		}
		return d.unlessFailing(ctx, func(ctx context.Context) error { return d.pebble.Compact(ctx, from, to, false) })
	})
}

// unlessFailing calls a function that waits for Pebble. It gives up if Pebble's own work still fails after
// fullPatience, because Pebble repeats that work forever, and starts nothing else meanwhile.
func (d *DB) unlessFailing(ctx context.Context, wait func(context.Context) error) error {
	for {
		limited, cancel := context.WithTimeout(ctx, fullPatience)
		err := wait(limited)
		cancel()
		if ctx.Err() != nil || !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		if err := d.Damage(); err != nil {
			return err
		}
		select {
		case <-d.backgroundFailed: // possibly from long ago
		default:
		}
		if err := pause(ctx, crampedRest+fullRetryDelay); err != nil {
			return err
		}
		if err := d.lastCheckpointError(); err != nil && len(d.backgroundFailed) > 0 {
			return err
		}
	}
}

// rewrite writes a key's value or absence again.
func (d *DB) rewrite(key []byte) error {
	value, closer, err := d.pebble.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return d.pebble.Delete(key, pebble.NoSync)
	}
	if err != nil {
		return err
	}
	return errors.Join(d.pebble.Set(key, value, pebble.NoSync), closer.Close())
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
			return atomicfile.SyncDir(d.fs.FS, d.o.Dir)
		}
		if err := errors.Join(pause(ctx, compactPoll), d.Failure()); err != nil {
			return fmt.Errorf("the obsolete table %s still exists: %w", doubtful[0], err)
		}
	}
}

func pause(ctx context.Context, d time.Duration) error {
	wake.After(d, ctx.Done())
	return ctx.Err()
}
