package files

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage"
)

var (
	// ErrCorrupt means that acknowledged data is missing or modified. The message names the file
	// and the offset.
	ErrCorrupt = errors.New("storage: data is corrupt")
	// ErrNewer means that a later release wrote the data in a newer format.
	ErrNewer = errors.New("storage: data has a newer format")
	// ErrFull means that the disk has too little free space.
	ErrFull = storage.ErrFull
)

// Corrupt returns an ErrCorrupt that names a file and an offset.
func Corrupt(path string, offset int64, format string, args ...any) error {
	return fmt.Errorf("%w: %s at offset %d: %s", ErrCorrupt, path, offset, fmt.Sprintf(format, args...))
}

// IsNotExist reports whether err means that a file does not exist.
func IsNotExist(err error) bool { return errors.Is(err, fs.ErrNotExist) }

// IsFull reports whether err was caused by a full disk or an exceeded quota.
func IsFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, ErrFull)
}

// MakeDir creates dir if it is missing, and makes its whole path durable. If the path were not
// durable, a power failure could lose a new directory together with the synced files in that
// directory. MakeDir skips parents that this process may not read or that cannot be synced.
func MakeDir(fsys vfs.FS, dir string) error {
	if err := fsys.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	for dir = fsys.PathJoin(dir); dir != fsys.PathDir(dir); dir = fsys.PathDir(dir) {
		err := atomicfile.SyncDir(fsys, fsys.PathDir(dir))
		if err != nil && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, syscall.EINVAL) && !errors.Is(err, syscall.EROFS) {
			return err
		}
	}
	return nil
}

// SyncAll makes the files in dir and their names durable.
func SyncAll(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		f, err := fs.Open(fs.PathJoin(dir, name))
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return fmt.Errorf("sync %s in %s: %w", name, dir, err)
		}
	}
	return atomicfile.SyncDir(fs, dir)
}

// RemoveIfThere removes a file if it exists.
func RemoveIfThere(fs vfs.FS, name string) error {
	if _, err := fs.Stat(name); err != nil {
		if IsNotExist(err) {
			return nil
		}
		return fmt.Errorf("stat %s: %w", name, err)
	}
	if err := fs.Remove(name); err != nil && !IsNotExist(err) {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	return nil
}

// Read returns the content of a file, up to limit bytes. A limit of -1 reads the whole file. An unreadable
// file causes ErrCorrupt; see Unreadable.
func Read(fs vfs.FS, path string, limit int64) (b []byte, err error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, Unreadable(err))
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("stat %s: %w", path, Unreadable(err))
	}
	size := info.Size()
	if limit >= 0 {
		size = min(size, limit)
	}
	b = make([]byte, size)
	if _, err := io.ReadFull(f, b); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, Unreadable(err))
	}
	return b, nil
}

// WriteSynced creates a file with the given content and syncs the file. WriteSynced does not sync
// the directory.
func WriteSynced(fs vfs.FS, path string, content []byte) error {
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("create %s: %w", path, err)
	}
	if _, err := f.Write(content); err != nil {
		return errors.Join(fmt.Errorf("write %s: %w", path, err), f.Close())
	}
	if err := f.Sync(); err != nil {
		return errors.Join(fmt.Errorf("sync %s: %w", path, err), f.Close())
	}
	return f.Close()
}
