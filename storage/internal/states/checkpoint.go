package states

import (
	"bytes"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/payload"
)

// checkpointRetry is the delay before a failed checkpoint is retried.
const checkpointRetry = 100 * time.Millisecond

// statisticsRetry is the delay after Pebble has failed to read the statistics of a table.
const statisticsRetry = time.Second

// checkpointer writes frozen tails into Pebble until the DB ends.
func (d *DB) checkpointer() {
	defer close(d.checkpointed)
	d.measureBacklog()
	for d.awaitMeasuring(d.kick) {
		for {
			f := d.tails.Load().frozen
			d.takeSnapshot(f)
			if f == nil {
				break
			}
			err := d.checkpoint(f)
			if errors.Is(err, files.ErrStopped) {
				return
			}
			if err == nil {
				continue
			}
			d.ReportCheckpointError(err)
			d.refuseSnapshot(fmt.Errorf("%w: %w", ErrBehind, err))
			if !wake.After(checkpointRetry, d.stop) {
				return
			}
		}
	}
}

// checkpoint writes f into Pebble, waits for the flush, and then drops f. The method returns
// files.ErrStopped if the DB has ended.
func (d *DB) checkpoint(f *Frozen) error {
	start := time.Now()
	select {
	case d.writing <- struct{}{}:
		defer func() { <-d.writing }()
	case <-d.stop:
		return files.ErrStopped
	}
	if err := d.awaitCompactions(); err != nil {
		return err
	}
	if d.o.Begun != nil {
		d.o.Begun(f)
	}
	d.takeFlushed() // earlier tables are left to the scrub
	frees, _ := d.weigh(f.Tail)
	if err := d.writeStates(f, d.garbage+frees); err != nil {
		return err
	}
	if d.o.Written != nil {
		d.o.Written()
	}
	flushed, err := d.pebble.AsyncFlush()
	if err != nil {
		return fmt.Errorf("flush states: %w", err)
	}
	if !d.awaitMeasuring(flushed) {
		return files.ErrStopped
	}
	if err := d.checkFlushed(); err != nil { // the next try writes new tables
		return err
	}
	if d.Failure() != nil { // pebbleFS hides failures from Pebble, so a finished flush may not be durable
		return files.ErrStopped
	}
	d.measureBacklog()
	d.garbage += frees
	d.bridges = 0
	d.tablesChanged.Store(true)
	d.tails.Store(&tails{active: d.tails.Load().active, keys: newKeyCache(&d.o), rows: newRowCache(&d.o)})
	d.o.Flushed(f, time.Since(start))
	d.caughtUp()
	return nil
}

// writeStates writes f into Pebble's memtables, ordered by shard and key, and then into the global indexes. The last batch carries
// the rows and the position. So if only some of the batches survive a crash, Pebble still has the
// old position, and the journal is replayed from that position.
func (d *DB) writeStates(f *Frozen, garbage int64) error {
	w := stateWriter{d: d, batch: d.pebble.NewBatch()}
	defer func() { _ = w.batch.Close() }()
	listed := make([]listParts, len(d.global.all))
	for shard := range f.shards {
		w.items = f.Collect(w.items[:0], uint32(shard))
		for i := range w.items {
			w.key = appendStateKey(w.key[:0], uint32(shard), w.items[i].Key)
			if err := w.write(&w.items[i]); err != nil {
				return err
			}
		}
		d.global.collect(listed, w.items, uint32(shard))
	}
	if err := w.writeListed(listed); err != nil {
		return err
	}
	var buf []byte
	for shard := range f.Rows {
		if f.Rows[shard].Epoch == 0 {
			continue
		}
		buf = payload.AppendRow(buf[:0], &f.Rows[shard])
		if err := w.batch.Set(rowKey(uint32(shard)), buf, nil); err != nil {
			return err
		}
	}
	if err := w.batch.Set(metaGarbage, encodeGarbage(garbage), nil); err != nil {
		return err
	}
	position := encodePosition(d.o.Cluster, f.Position)
	if len(d.global.all) > 0 {
		if err := d.global.addTo(w.batch, position); err != nil {
			return err
		}
	}
	if err := w.batch.Set(metaPosition, position, nil); err != nil {
		return err
	}
	if err := w.flush(); err != nil {
		return err
	}
	d.global.position = position
	return nil
}

type stateWriter struct {
	d     *DB
	batch *pebble.Batch
	key   []byte
	items []Item
}

// write stores an item under w.key.
func (w *stateWriter) write(it *Item) error {
	var err error
	if it.Deleted {
		err = w.batch.Delete(w.key, nil)
	} else {
		err = w.batch.Set(w.key, it.Value, nil)
	}
	if err != nil || !isFull(w.batch) {
		return err
	}
	return w.flush()
}

// isFull reports whether a batch must be committed. Pebble reserves up to 200 bytes of a memtable for each record, and
// allocates a new memtable for every batch that would take half of one [source: db.go, largeBatchThreshold].
func isFull(batch *pebble.Batch) bool { return batch.Len()+200*int(batch.Count()) >= checkpointBatch }

func (w *stateWriter) flush() error {
	select {
	case <-w.d.stop:
		return files.ErrStopped
	default:
	}
	if err := w.batch.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("write states: %w", err)
	}
	w.batch.Reset()
	return nil
}

// backgroundError is called by Pebble, under its locks, for every failed flush or compaction.
// Pebble retries failed flushes and compactions.
//
// Pebble also calls it, without a lock, if it cannot read the statistics of a table. That prevents no checkpoint,
// but Pebble retries at once and forever [source: table_stats.go]. Only the stack tells the callers apart.
func (d *DB) backgroundError(err error) {
	if calledBy("collectTableStats") {
		d.o.Logger.Debug("cannot read the statistics of a table", causeOf(err))
		d.holdBack(statisticsRetry)
		return
	}
	d.ReportCheckpointError(err)
	wake.Signal(d.backgroundFailed)
}

func calledBy(method string) bool { return bytes.Contains(debug.Stack(), []byte("."+method+"(")) }

// holdBack delays one of Pebble's goroutines that is about to repeat a failure.
func (d *DB) holdBack(delay time.Duration) {
	if !wake.After(delay, d.stop) {
		wake.After(time.Millisecond, nil) // until Pebble is closed
	}
}

// ReportCheckpointError records an error that prevents checkpoints.
func (d *DB) ReportCheckpointError(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.stopped {
		return
	}
	if d.mu.behind == nil {
		d.o.Logger.Error("checkpoint failed, retrying", causeOf(err))
		// Wake the writers that wait for a checkpoint, so that the writers see the error.
		close(d.mu.room)
		d.mu.room = make(chan struct{})
	}
	d.mu.behind = err
}

func (d *DB) lastCheckpointError() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.behind
}

// caughtUp clears the checkpoint error and wakes the writers that wait for a checkpoint.
func (d *DB) caughtUp() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.behind != nil {
		d.o.Logger.Info("checkpoint succeeded again")
	}
	d.mu.behind = nil
	close(d.mu.room)
	d.mu.room = make(chan struct{})
}
