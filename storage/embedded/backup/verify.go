package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

// A backup in a directory reads the first recheckBytes of the tables that it reuses, and each other one if its
// turn has come, which is once in recheckEvery.
const recheckBytes, recheckEvery = 256 << 20, 24 * time.Hour

// due reports whether a table's turn to be read is between two backups. The name of the table decides its time of
// day, so that frequent backups share the work without any record of it.
func due(name string, previous, now time.Time) bool {
	turn := time.Duration(xxhash.Sum64String(name) % uint64(recheckEvery))
	return !previous.Add(turn).Truncate(recheckEvery).Equal(now.Add(turn).Truncate(recheckEvery))
}

// verify reads a file of a backup from its disk. It returns ErrDamaged or the context's error.
func (p storedFile) verify(ctx context.Context, fsys vfs.FS, each func(n int64)) error {
	path := pathAt(fsys, p.dir, p.Name)
	switch sum, err := transfer(ctx, files.Uncached(fsys, func(int) error { return nil }), path, "", each); {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	case sumText(sum) != p.Sum:
		return fmt.Errorf("%w: %s has changed", ErrDamaged, path)
	default:
		return nil
	}
}

// sameFile reports whether two paths are known to be links to one file.
func sameFile(fsys vfs.FS, a, b string) bool {
	if vfs.Root(fsys) != vfs.Default {
		return false
	}
	one, errA := os.Stat(a)
	other, errB := os.Stat(b)
	return errors.Join(errA, errB) == nil && os.SameFile(one, other)
}

// successor is the oldest backup that Prune means to keep.
type successor struct {
	*Backup

	verified map[string]bool // by the name of the file
}

// replaces returns ErrDamaged if an older backup may be the better one. It reads the files that the two do not
// share, so each file is read about once in its life. A bucket's server verifies its objects itself.
func (s successor) replaces(ctx context.Context, older *Backup) error {
	if s.bucket != nil {
		return nil
	}
	for _, e := range s.list.entries {
		if s.verified[e.Name] || sameFile(s.fs, pathAt(s.fs, s.Dir, e.Name), pathAt(s.fs, older.Dir, e.Name)) {
			continue
		}
		if err := (storedFile{entry: e, dir: s.Dir}).verify(ctx, s.fs, func(int64) {}); err != nil {
			return err
		}
		s.verified[e.Name] = true
	}
	return nil
}
