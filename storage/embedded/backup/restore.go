package backup

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

// Check reads all files of the backup and verifies their checksums. It returns an ErrDamaged for
// each file that is missing or modified.
func (b *Backup) Check(ctx context.Context, progress func(Progress)) error {
	p := Progress{Total: b.Bytes}
	var bad []error
	for _, e := range b.list.entries {
		path := pathAt(b.fs, b.Dir, e.Name)
		sum, err := transfer(ctx, b.fs, path, "", func(n int64) {
			p.Bytes += n
			progress(p)
		})
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			bad = append(bad, fmt.Errorf("%w: %w", ErrDamaged, err))
		case sumText(sum) != e.Sum:
			bad = append(bad, fmt.Errorf("%w: %s has changed", ErrDamaged, path))
		}
	}
	return errors.Join(bad...)
}

// Restore creates a data directory from the backup; see [embedded.Restore].
func (b *Backup) Restore(ctx context.Context, dir string, progress func(Progress), prepare func(context.Context, storage.Store) error) error {
	fill := func(in string) error { return b.fill(ctx, in, progress) }
	return embedded.Restore(ctx, embedded.Options{Dir: dir, FS: b.fs}, fill, prepare)
}

// Salvage is like Restore, but for a damaged backup. Salvage restores the data that can be read
// and reports each damaged part to the callback named "bad". Records that were stored in those
// parts are missing afterwards, or have an older value.
func (b *Backup) Salvage(ctx context.Context, dir string, bad func(error), prepare func(context.Context, storage.Store) error) error {
	id, err := hex.DecodeString(b.list.Cluster)
	if err != nil || len(id) != len(embedded.Options{}.ClusterID) {
		return fmt.Errorf("%w: %s has no valid cluster id", ErrDamaged, b.Dir)
	}
	o := embedded.Options{Dir: dir, FS: b.fs, ClusterID: [16]byte(id), Shards: b.list.Shards}
	return embedded.Restore(ctx, o, nil, func(ctx context.Context, s storage.Store) error {
		if err := embedded.Salvage(ctx, b.fs, b.Dir, s, bad); err != nil {
			return err
		}
		return prepare(ctx, s)
	})
}

// fill puts the backup's files into dir. It keeps intact files that are already in dir. Tables are
// hard-linked if dir is on the same disk as the backup.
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

func (b *Backup) restoreFile(ctx context.Context, dir string, e entry) error {
	from, to := pathAt(b.fs, b.Dir, e.Name), pathAt(b.fs, dir, e.Name)
	none := func(int64) {}
	if info, err := b.fs.Stat(to); err == nil && info.Size() == e.Bytes {
		if sum, err := transfer(ctx, b.fs, to, "", none); err == nil && sumText(sum) == e.Sum {
			return nil
		}
	}
	if err := b.fs.RemoveAll(to); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if strings.HasSuffix(e.Name, ".sst") && b.fs.Link(from, to) == nil {
		return nil
	}
	sum, err := transfer(ctx, b.fs, from, to, none)
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if sumText(sum) != e.Sum {
		return fmt.Errorf("%w: %s has changed", ErrDamaged, from)
	}
	return nil
}
