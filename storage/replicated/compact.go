package replicated

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/internal/states"
)

// Compact implements storage.Compacter, for this replica's directory. It drops the log, so a replica that
// lags behind may need a snapshot afterwards. It returns storage.ErrLogKept, or the same errors as Snapshot.
func (s *Store) Compact(ctx context.Context) error {
	bounded, end, err := s.begin(ctx)
	if err != nil {
		return err
	}
	defer end()
	d, ok := s.disk.(*dirDisk)
	if !ok {
		return errors.ErrUnsupported
	}
	if err := s.group.barrier(bounded); err != nil {
		return err
	}
	if !s.snapshotting.TryLock() { // a snapshot has links to the old tables
		return embedded.ErrSnapshot
	}
	defer s.snapshotting.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-s.group.quit:
			cancel()
		case <-ctx.Done():
		}
	}()
	d.space.DropBallast()
	if err := cmp.Or(d.eraseLog(ctx), ctx.Err()); err != nil {
		return fmt.Errorf("replicated: compact the log: %w", err)
	}
	if err := d.compactStates(ctx); err != nil {
		return fmt.Errorf("replicated: %w", err)
	}
	return nil
}

// eraseLog continues the log in a file that has never been used, and deletes the older files once Pebble has
// their entries.
func (d *dirDisk) eraseLog(ctx context.Context) error {
	l := d.log
	l.directory.NoReuse.Store(true)
	defer l.directory.NoReuse.Store(false)
	select {
	case d.saving <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	last := l.lastIndex()
	number, err := l.rotate()
	<-d.saving
	if err == nil {
		err = d.awaitReader(ctx, last)
	}
	for err == nil {
		var flushed uint64
		if flushed, err = d.checkpoint(ctx); err != nil {
			break
		}
		l.drop(l.unneeded(flushed), retention{})
		if l.firstFile() >= number {
			return l.directory.Erase(number)
		}
		if !d.pause(ctx) { // the older files have entries that are not applied yet
			err = cmp.Or(ctx.Err(), ErrClosed)
		}
	}
	return err
}

// rotate starts a new file, and returns its number. No save may be in progress.
func (l *entryLog) rotate() (number uint64, err error) {
	l.mu.Lock()
	hard, last := l.hard, l.last
	l.mu.Unlock()
	if err := l.ready(hard, last, nil, true); err != nil {
		return 0, err
	}
	return l.journal.Number(), nil
}

func (l *entryLog) firstFile() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.files[0].Number
}

// checkpoint writes all applied entries into Pebble, and returns the index of the last one.
func (d *dirDisk) checkpoint(ctx context.Context) (flushed uint64, err error) {
	d.applying.Lock()
	if err = d.freezeAll(); err == nil && !d.db.Frozen() {
		d.freeze() // entries without effects advance the position too
	}
	db, flushed := d.acquire(), d.frozen
	d.applying.Unlock()
	defer db.Release()
	if err != nil {
		return 0, err
	}
	return flushed, db.AwaitCheckpoint(ctx)
}

// compactStates takes the steps that package states describes.
func (d *dirDisk) compactStates(ctx context.Context) error {
	old := d.acquire()
	manifests, err := old.Compact(ctx)
	old.Release()
	if err != nil {
		return err
	}
	old.End(states.ErrCompacted)
	if !errors.Is(old.Failure(), states.ErrCompacted) { // a snapshot may have replaced the directory
		return cmp.Or(old.Failure(), ErrClosed)
	}
	wake.Signal(d.broken)
	for {
		db := d.acquire()
		if db != old {
			defer db.Release()
			return db.Tidy(ctx, manifests)
		}
		db.Release()
		if !d.pause(ctx) {
			return cmp.Or(ctx.Err(), ErrClosed)
		}
	}
}
