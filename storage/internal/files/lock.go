//go:build linux || darwin || freebsd

package files

import (
	"errors"
	"io"
	"os"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Lock is like fsys.Lock, but the lock belongs to the open file. Pebble's POSIX lock belongs to the process, and ends as
// soon as any code in that process has opened and closed the file. The two kinds of locks exclude each other.
//
// Lock fails with a *fs.PathError if it cannot create the file, and with EAGAIN or EACCES if the lock is held.
func Lock(fsys vfs.FS, path string) (io.Closer, error) {
	if vfs.Root(fsys) != vfs.Default {
		return fsys.Lock(path)
	}
	f, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	err = lock(f)
	if err == nil {
		return lockedFile{f}, nil
	}
	_ = f.Close() // nothing was written

	if errors.Is(err, syscall.EINVAL) { // some emulations of Linux have only POSIX locks
		return fsys.Lock(path)
	}
	return nil, err
}

type lockedFile struct{ f *os.File }

// Close unlocks explicitly, because a child process shares the open file between its fork and its exec.
func (l lockedFile) Close() error { return errors.Join(unlock(l.f), l.f.Close()) }
