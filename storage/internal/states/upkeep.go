package states

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
)

const (
	// reviewEvery is the interval at which the tables and the active tail are reviewed.
	reviewEvery = 2 * time.Second
	// A tail is quiet if it has grown by less than 1/quietShare since the last review. Its checkpoint is then
	// far off, so it is enough that scans have passed quietPrice of its deletions.
	quietShare, quietPrice = 64, 4 << 10
	// upkeepRetry is the delay after a failure.
	upkeepRetry = time.Minute
	// maxRest limits the pause after a piece of work, which may have spent most of its time waiting.
	maxRest = 10 * time.Second
)

// startUpkeep starts the goroutines that deal with deleted data and global indexes, and the scrubber. They exit when the DB ends.
func (d *DB) startUpkeep() {
	if d.o.Archive {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	d.upkeep.Go(func() {
		<-d.stop
		cancel()
	})
	for _, loop := range []func(context.Context){d.reviewRegularly, d.closeGaps, d.reclaimOnRequest, d.buildIndexes, d.checkIndexes, newScrubber(d).run} {
		d.upkeep.Go(func() {
			_, err := isolated(func() (struct{}, error) {
				loop(ctx)
				return struct{}{}, nil
			})
			if err != nil {
				d.Fail(err)
			}
		})
	}
}

// restAfter returns the pause that limits the work which began at start to a quarter of the time.
func restAfter(start time.Time) time.Duration { return min(3*time.Since(start), maxRest) }

// betweenCheckpoints calls f while it holds d.writing.
func (d *DB) betweenCheckpoints(ctx context.Context, f func() error) error {
	select {
	case d.writing <- struct{}{}:
		defer func() { <-d.writing }()
		return f()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// askForCheckpoint asks the store to freeze the active tail before that tail is full.
func (d *DB) askForCheckpoint() {
	if !d.Frozen() && d.o.Spare() == nil {
		wake.Signal(d.o.Checkpoint)
	}
}

// reviewRegularly starts the work that no write would start, until ctx ends. It reads nothing while nothing changes.
func (d *DB) reviewRegularly(ctx context.Context) {
	d.tablesChanged.Store(true)
	for wake.After(reviewEvery, ctx.Done()) {
		if err := d.betweenCheckpoints(ctx, d.review); err != nil && ctx.Err() == nil {
			d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "cannot list the tables, retrying", causeOf(err))
			wake.After(upkeepRetry, ctx.Done())
		}
	}
}

// review decides whether deleted data is worth a checkpoint or a search for garbage. d.writing must be held.
func (d *DB) review() error {
	if d.tablesChanged.Swap(false) {
		if err := d.sizeTables(); err != nil {
			d.tablesChanged.Store(true)
			return err
		}
	}
	worthwhile := max(minGarbage, d.tableBytes.Load()/garbageShare)
	if d.garbage >= worthwhile && !d.reclaiming {
		d.reclaiming = true
		d.reclaim <- d.garbage
	}
	t := d.tails.Load()
	if t.frozen != nil {
		return nil
	}
	frees, grown := d.weigh(t.active)
	slows := grown*quietShare < t.active.Bytes() && t.active.passed.Load() >= quietPrice
	wastes := d.garbage+frees >= worthwhile && !d.reclaiming
	if slows || wastes {
		d.askForCheckpoint()
	}
	return nil
}

// sizeTables sets d.tableBytes, and makes room for the filters.
func (d *DB) sizeTables() error {
	levels, err := d.pebble.SSTables()
	if err != nil {
		return err
	}
	var size, entries uint64
	for _, t := range slices.Concat(levels...) {
		size += t.Size
		entries += t.TableStats.NumEntries
	}
	d.tableBytes.Store(int64(size))
	d.fitFilters(entries)
	return nil
}
