package states

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/internal/sys/wake"
)

// This file keeps scans from passing the same deleted keys again and again; see "Deleted data" in doc.go.

const (
	// minGap is the number of adjacent dead entries in Pebble that are worth a range deletion. A deletion in a
	// tail takes about four times as long to pass.
	minGap, minTailGap = 32, 8
	// maxReports limits the reported ranges. Further reports are dropped, and a later scan repeats them.
	maxReports = 1024
	// maxBridges is the number of range deletions after which the memtable is flushed, because Pebble sorts all
	// of them again after each addition. No more are written for bridgesPause.
	maxBridges, bridgesPause = 4096, 10 * time.Second
	// gapsPause is the shortest time between two rounds of work.
	gapsPause = 20 * time.Millisecond

	// A checkpoint costs about as much as passing checkpointPrice deletions in a tail, and one more for each
	// bytesPerDeletion of the base level, which Pebble may have to rewrite.
	checkpointPrice, bytesPerDeletion = 16 << 10, 64
)

// keyRange holds the Pebble keys with from <= key < to.
type keyRange struct{ from, to string }

// gapReports collects the ranges in which scans have passed many dead entries of Pebble.
type gapReports struct {
	// slowed buffers one signal from a scan that was slow, in Pebble or in the active tail.
	slowed chan struct{}

	mu     sync.Mutex
	ranges map[keyRange]struct{}
}

func (g *gapReports) add(from, to []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ranges == nil {
		g.ranges = make(map[keyRange]struct{})
	}
	if len(g.ranges) < maxReports {
		g.ranges[keyRange{string(from), string(to)}] = struct{}{}
	}
	wake.Signal(g.slowed)
}

func (g *gapReports) take() map[keyRange]struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	ranges := g.ranges
	g.ranges = nil
	return ranges
}

// entriesPassed returns the number of entries that an iterator has visited, including the dead ones.
func entriesPassed(it iterator) int64 { return int64(it.Stats().InternalStats.PointCount) }

// scanCost counts the work of one scan.
type scanCost struct {
	yielded   int64
	deletions int64 // in the active tail
	entries   int64 // in Pebble, live or dead
	stored    int64 // the live ones among those entries
}

// report notes a scan of r if most of its work was for deleted keys. The iterator is where the scan has left it.
func (g *gapReports) report(c scanCost, active *Tail, r *Range, it iterator) {
	if g.note(c, active) {
		g.addPassed(appendStateKey(nil, r.Shard, r.From), upperBound(r.Shard, r.To), r.Backward, it)
	}
}

// note counts the deletions that a scan has passed in the active tail, and reports whether it has passed a gap in Pebble.
func (g *gapReports) note(c scanCost, active *Tail) bool {
	if c.deletions >= minTailGap+c.yielded {
		active.passed.Add(c.deletions)
		wake.Signal(g.slowed)
	}
	return c.entries > minGap+4*c.stored // a live key may have an old version in each of a few levels
}

// addPassed adds the part of its bounds that an iterator has passed.
func (g *gapReports) addPassed(from, to []byte, backward bool, it iterator) {
	switch {
	case !it.Valid():
	case backward:
		from = it.Key()
	default:
		to = it.Key()
	}
	g.add(from, to)
}

// closeGaps responds to slow scans until ctx ends.
func (d *DB) closeGaps(ctx context.Context) {
	baseBytes := d.o.baseBytes()
	for {
		select {
		case <-d.gaps.slowed:
		case <-ctx.Done():
			return
		}
		if d.Active().passed.Load() >= checkpointPrice+min(d.tableBytes.Load(), baseBytes)/bytesPerDeletion {
			d.askForCheckpoint()
		}
		rest := gapsPause
		err := d.betweenCheckpoints(ctx, func() error {
			start := time.Now()
			if err := d.bridgeAll(ctx); err != nil {
				return err
			}
			rest += restAfter(start)
			if d.bridges < maxBridges {
				return nil
			}
			d.bridges, rest = 0, bridgesPause
			_, err := d.pebble.AsyncFlush()
			return err
		})
		if err != nil && ctx.Err() == nil {
			d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "cannot skip deleted keys, retrying", causeOf(err))
			rest = upkeepRetry
		}
		wake.After(rest, ctx.Done())
	}
}

// bridgeAll writes a range deletion over each long run of dead entries in the reported ranges. That changes no
// record, so the deletions need not become durable. d.writing must be held, so that no key appears meanwhile.
func (d *DB) bridgeAll(ctx context.Context) error {
	if d.compacting.Load() > 0 {
		return nil
	}
	batch := d.pebble.NewBatch()
	defer batch.Close()
	for _, r := range joinRanges(d.gaps.take()) {
		if err := d.bridge(ctx, batch, []byte(r.from), []byte(r.to)); err != nil {
			return err
		}
	}
	return batch.Commit(pebble.NoSync)
}

// joinRanges returns the union of some ranges, so that no gap is bridged twice.
func joinRanges(ranges map[keyRange]struct{}) (joined []keyRange) {
	byStart := func(a, b keyRange) int { return strings.Compare(a.from, b.from) }
	for _, r := range slices.SortedFunc(maps.Keys(ranges), byStart) {
		if last := len(joined) - 1; last >= 0 && r.from <= joined[last].to {
			joined[last].to = max(joined[last].to, r.to)
		} else {
			joined = append(joined, r)
		}
	}
	return joined
}

// bridge adds the range deletions for one range to the batch. It stops early if a checkpoint is waiting.
func (d *DB) bridge(ctx context.Context, batch *pebble.Batch, from, to []byte) (err error) {
	it, err := d.pebble.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	start := bytes.Clone(from)
	for step := it.First; d.bridges < maxBridges && ctx.Err() == nil; step = it.Next {
		before, end := entriesPassed(it), to
		if step() {
			end = it.Key()
		} else if err := it.Error(); err != nil { // the rest of the range may have live keys
			return err
		}
		if entriesPassed(it)-before >= minGap && bytes.Compare(start, end) < 0 {
			d.bridges++
			if err := batch.DeleteRange(start, end, nil); err != nil {
				return err
			}
		}
		if !it.Valid() || d.Frozen() {
			break
		}
		start = append(append(start[:0], end...), 0)
	}
	return nil
}
