package backup

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/salvage"
)

// Check reads all files of the backup and verifies their checksums. It returns an ErrDamaged for
// each file that is missing or modified.
func (b *Backup) Check(ctx context.Context, progress func(Progress)) error {
	p := Progress{Total: b.Bytes}
	var bad []error
	for _, e := range b.list.entries {
		err := b.read(ctx, e, "", func(n int64) {
			p.Bytes += n
			progress(p)
		})
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, ErrDamaged):
			bad = append(bad, err)
		case err != nil && b.bucket != nil: // the server or the network has failed
			return err
		case err != nil:
			bad = append(bad, fmt.Errorf("%w: %w", ErrDamaged, err))
		}
	}
	return errors.Join(bad...)
}

// read reads a file of the backup as [receive] does. It returns ErrDamaged if the file is missing
// or modified.
func (b *Backup) read(ctx context.Context, e entry, to string, each func(n int64)) error {
	return b.readInto(ctx, e, b.fs, to, each)
}

// readInto is like read for a destination in another file system.
func (b *Backup) readInto(ctx context.Context, e entry, fsys vfs.FS, to string, each func(n int64)) error {
	var (
		in   io.ReadCloser
		path string
		err  error
	)
	if b.bucket != nil {
		path = urlOf(b.bucket, e.key())
		in, err = b.bucket.Get(ctx, e.key())
	} else {
		path = pathAt(b.fs, b.Dir, e.Name)
		in, err = b.fs.Open(path, vfs.SequentialReadsOption)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	defer in.Close()
	sum, err := receive(ctx, in, fsys, to, each)
	if err != nil && to != "" {
		return fmt.Errorf("backup: copy %s to %s: %w", path, to, err)
	}
	if err != nil {
		return fmt.Errorf("backup: read %s: %w", path, err)
	}
	if sumText(sum) != e.Sum {
		return fmt.Errorf("%w: %s has changed", ErrDamaged, path)
	}
	return nil
}

// Restore creates a data directory from the backup; see [embedded.Restore]. It verifies the
// checksums of all files.
func (b *Backup) Restore(ctx context.Context, dir string, progress func(Progress), prepare func(context.Context, storage.Store) error) error {
	fill := func(in string) error { return b.fill(ctx, in, progress) }
	return embedded.Restore(ctx, embedded.Options{Dir: dir, FS: b.fs}, fill, prepare)
}

// Salvage is like Restore, but for a damaged backup. Salvage restores the data that can be read,
// and reports what is lost; see package salvage.
func (b *Backup) Salvage(ctx context.Context, dir string, report salvage.Report, prepare func(context.Context, storage.Store) error) error {
	id, err := hex.DecodeString(b.list.Cluster)
	if err != nil || len(id) != len(embedded.Options{}.ClusterID) {
		return fmt.Errorf("%w: %s has no valid cluster id", ErrDamaged, b.Dir)
	}
	o := embedded.Options{Dir: dir, FS: b.fs, ClusterID: [16]byte(id), Shards: b.list.Shards}
	return embedded.Restore(ctx, o, nil, func(ctx context.Context, s storage.Store) error {
		from := b.Dir
		if b.bucket != nil {
			from = b.fs.PathJoin(dir, embedded.RestoreDir, "download")
			if err := b.download(ctx, from, report.Lost); err != nil {
				return err
			}
		}
		source, err := salvage.OpenBackup(ctx, b.fs, from, s.Info(), report)
		if err != nil {
			return err
		}
		if _, err := source.CopyTo(ctx, s, nil); err != nil {
			return err
		}
		return prepare(ctx, s)
	})
}

// download copies the backup's files into dir, including the damaged ones.
func (b *Backup) download(ctx context.Context, dir string, bad func(error)) error {
	if err := clearSubdirs(b.fs, dir, nil); err != nil {
		return err
	}
	for _, e := range b.list.entries {
		if err := b.read(ctx, e, pathAt(b.fs, dir, e.Name), func(int64) {}); errors.Is(err, ErrDamaged) {
			bad(err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// fill copies the backup's files into dir, which may have those of an interrupted restore.
func (b *Backup) fill(ctx context.Context, dir string, progress func(Progress)) error {
	kept := make(map[string]bool, len(b.list.entries))
	for _, e := range b.list.entries {
		kept[e.Name] = true
	}
	if err := clearSubdirs(b.fs, dir, kept); err != nil {
		return err
	}
	p := Progress{Total: b.Bytes}
	for _, e := range b.list.entries {
		if err := b.restoreFile(ctx, dir, e); err != nil {
			return err
		}
		p.Bytes += e.Bytes
		progress(p)
	}
	return syncSubdirs(b.fs, dir)
}

// restoreFile always writes a new file. One that an earlier restore has left may be only in the page cache, from
// which no later sync would write it, so it only serves to save a download.
func (b *Backup) restoreFile(ctx context.Context, dir string, e entry) error {
	to := pathAt(b.fs, dir, e.Name)
	fresh := to + ".new"
	none := func(int64) {}
	if b.bucket != nil {
		if sum, err := transfer(ctx, b.fs, to, fresh, none); err == nil && sumText(sum) == e.Sum {
			return b.fs.Rename(fresh, to)
		}
	}
	if err := errors.Join(b.fs.RemoveAll(to), b.fs.RemoveAll(fresh)); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	return b.read(ctx, e, to, none)
}
