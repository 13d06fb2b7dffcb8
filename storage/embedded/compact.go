package embedded

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/internal/datadir"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/states"
)

// Compact implements storage.Compacter. It ends with a recovery, which replaces the journal's files and
// Pebble's MANIFEST, and for which other calls wait. It returns storage.ErrLogKept, or the same errors
// as Snapshot.
func (s *Store) Compact(ctx context.Context) error {
	select {
	case s.snapshots <- struct{}{}: // a snapshot has links to the old tables
		defer func() { <-s.snapshots }()
	default:
		return ErrSnapshot
	}
	if err := s.compact(ctx); err != nil {
		return fmt.Errorf("embedded: compact: %w", asFull(behind(err)))
	}
	return nil
}

func (s *Store) compact(ctx context.Context) error {
	s.space.DropBallast()
	old, err := s.lockWrite(ctx, 1) // every commit is then in the frozen tail or in Pebble
	if err != nil {
		return err
	}
	old.Acquire() // cannot fail while s.write is held
	<-s.write
	var manifests []string
	if err = old.AwaitCheckpoint(ctx); err == nil {
		manifests, err = old.Compact(ctx)
	}
	if err == nil {
		err = old.VerifyParts(ctx) // the recovery gives up the memory
	}
	old.Release()
	if err != nil {
		return err
	}
	if old, err = s.lockWrite(ctx, 2*s.o.TailBytes); err != nil { // so that no commit becomes unclear
		return err
	}
	number, next := old.journal.Number(), old.journal.Next()
	old.Fail(states.ErrCompacted)
	<-s.write
	g, err := s.acquire(ctx)
	if err != nil {
		return err
	}
	defer g.Release()
	return errors.Join(g.eraseJournal(ctx, number+1, next), g.Tidy(ctx, manifests))
}

// DropMirror empties the copy that [Mirror] keeps in a data directory, if there is one. It returns
// ErrSnapshot while a backup uses the copy. fs may be nil.
func DropMirror(fs vfs.FS, dataDir string) error {
	fs = cmp.Or(fs, vfs.Default)
	dir := fs.PathJoin(dataDir, datadir.MirrorDir)
	if _, err := fs.Stat(dir); files.IsNotExist(err) {
		return nil
	}
	dir, err := datadir.Make(fs, dir)
	if err != nil {
		return err
	}
	lock, err := datadir.Lock(fs, dir)
	if errors.Is(err, ErrLocked) {
		return ErrSnapshot
	}
	if err != nil {
		return err
	}
	return errors.Join(fs.RemoveAll(dir), ReserveMirror(fs, dataDir), atomicfile.SyncDir(fs, dataDir), lock.Close())
}
