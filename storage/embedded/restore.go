package embedded

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/datadir"
)

// RestoreDir is the subdirectory of the target directory in which a restore assembles the data.
const RestoreDir = "restore.tmp"

// ErrNotEmpty means that the target directory of a restore already contains a store or other
// files.
var ErrNotEmpty = errors.New("embedded: directory is not empty")

// Restore creates a data directory. It calls the function "fill" to put the files of a [Snapshot]
// into a temporary directory, which may still contain the files of an interrupted restore. If fill
// is nil, the store starts empty. Restore then opens the store and passes the store to the function
// "prepare", before any node can use the store.
//
// The target becomes a data directory only when the restore has completed. Restore returns
// ErrNotEmpty, ErrLocked, ErrUnwritable, or an error from Open, fill, prepare or the file system.
func Restore(ctx context.Context, o Options, fill func(dir string) error, prepare func(context.Context, storage.Store) error) (err error) {
	if o, err = o.withDefaults(); err != nil {
		return err
	}
	if o.Dir, err = datadir.Make(o.FS, o.Dir); err != nil {
		return err
	}
	lock, err := datadir.Lock(o.FS, o.Dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(asFull(err), lock.Close()) }()
	dir := o.FS.PathJoin(o.Dir, RestoreDir)
	if err := clearForRestore(&o, dir); err != nil {
		return err
	}
	if fill != nil {
		if err := fill(dir); err != nil {
			return err
		}
		if err := o.FS.Rename(o.FS.PathJoin(dir, SnapshotFormat), o.FS.PathJoin(dir, datadir.FormatFile)); err != nil {
			return fmt.Errorf("embedded: restore: %w", err)
		}
	} else if err := o.FS.RemoveAll(dir); err != nil {
		return fmt.Errorf("embedded: restore: %w", err)
	}
	in := o
	in.Dir = dir
	s, err := Open(ctx, in)
	if err != nil {
		return err
	}
	err = prepare(ctx, s)
	if err := errors.Join(err, s.Close(context.WithoutCancel(ctx))); err != nil {
		return err
	}
	for _, name := range []string{journalDir, statesDir, datadir.FormatFile} {
		if err := o.FS.Rename(o.FS.PathJoin(dir, name), o.FS.PathJoin(o.Dir, name)); err != nil {
			return fmt.Errorf("embedded: restore: %w", err)
		}
		if err := atomicfile.SyncDir(o.FS, o.Dir); err != nil { // the format file must become durable last
			return err
		}
	}
	return o.FS.RemoveAll(dir)
}

// clearForRestore checks that the target directory holds nothing except the files of an
// interrupted restore, and prepares dir for a new restore.
func clearForRestore(o *Options, dir string) error {
	names, err := o.FS.List(o.Dir)
	if err != nil {
		return fmt.Errorf("%w: %s: %w", ErrUnwritable, o.Dir, err)
	}
	began := slices.Contains(names, RestoreDir) && !slices.Contains(names, datadir.FormatFile)
	for _, name := range names {
		switch {
		case datadir.IsAuxiliary(name) || (began && name == RestoreDir):
		case began && (name == journalDir || name == statesDir): // the interrupted restore had already moved this subdirectory into place
			if err := o.FS.RemoveAll(o.FS.PathJoin(o.Dir, name)); err != nil {
				return fmt.Errorf("embedded: restore: %w", err)
			}
		default:
			return fmt.Errorf("%w: %s contains %s: use a new directory, or move this one elsewhere", ErrNotEmpty, o.Dir, name)
		}
	}
	if _, err := o.FS.Stat(o.FS.PathJoin(dir, datadir.FormatFile)); err == nil { // the interrupted restore had already opened the store
		if err := o.FS.RemoveAll(dir); err != nil {
			return fmt.Errorf("embedded: restore: %w", err)
		}
	}
	if err := o.FS.MkdirAll(dir, 0o750); err != nil {
		return fmt.Errorf("%w: %w", ErrUnwritable, err)
	}
	return nil
}
