package states

import (
	"context"
	"errors"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/files"
)

// snapshotRequest asks the checkpointer for a snapshot.
type snapshotRequest struct {
	take func() error
	// position is the last change that the snapshot must include.
	position uint64
	// done receives the result. It is buffered.
	done chan error
}

// Snapshot is a handle for waiting on a requested snapshot.
type Snapshot struct {
	d *DB
	r *snapshotRequest
}

// Ask requests a snapshot of Pebble in dir, as of the given position. The argument must be the
// frozen tail's position, or Pebble's position if there is no frozen tail. Only one request may be
// pending at a time.
func (d *DB) Ask(dir string, position uint64) Snapshot {
	return d.ask(position, func() error {
		if err := d.checkCatalog(context.Background()); err != nil { // Pebble copies it from the disk
			return err
		}
		return d.pebble.Checkpoint(dir)
	})
}

// AskView is like Ask, but requests a View. The View is usable once Wait has returned nil.
func (d *DB) AskView(position uint64) (*View, Snapshot) {
	v := &View{}
	return v, d.ask(position, func() error {
		v.snapshot, v.open = d.pebble.NewSnapshot(), &d.views
		v.bytes = d.TableBytes()
		d.views.Add(1)
		return nil
	})
}

func (d *DB) ask(position uint64, take func() error) Snapshot {
	r := &snapshotRequest{take: take, position: position, done: make(chan error, 1)}
	d.snapshot.Store(r)
	wake.Signal(d.kick)
	return Snapshot{d, r}
}

// Wait blocks until the snapshot has been taken. It returns files.ErrStopped if the DB ends first.
func (s Snapshot) Wait(ctx context.Context) error {
	select {
	case err := <-s.r.done:
		return err
	case <-s.d.stop:
		<-s.d.checkpointed // the checkpointer may still be taking the snapshot
		return files.ErrStopped
	case <-ctx.Done():
	}
	if s.d.snapshot.CompareAndSwap(s.r, nil) {
		return ctx.Err()
	}
	return <-s.r.done
}

// takeSnapshot takes the requested snapshot if Pebble contains exactly the requested changes. The
// argument is the tail that will be written into Pebble next, or nil.
func (d *DB) takeSnapshot(next *Frozen) {
	r := d.snapshot.Load()
	if r == nil || (next != nil && next.Position.Seq <= r.position) || !d.snapshot.CompareAndSwap(r, nil) {
		return
	}
	// Pebble panics if it cannot sync a directory.
	_, err := isolated(func() (struct{}, error) { return struct{}{}, r.take() })
	r.done <- errors.Join(err, d.Failure())
}

// refuseSnapshot fails the pending request, because the checkpoint that the request waits for has
// failed.
func (d *DB) refuseSnapshot(err error) {
	if r := d.snapshot.Swap(nil); r != nil {
		r.done <- err
	}
}
