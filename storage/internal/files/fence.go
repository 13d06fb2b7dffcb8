package files

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/errors/oserror"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/wake"
)

// Fence can revoke write access to the disk from one generation of a store, that is, from one
// opening of its files. Once the fence is raised, every operation of that generation that could
// modify a file fails, so that the generation's leftover goroutines cannot touch the files of the
// next generation.
type Fence struct {
	up atomic.Bool
	// mu is read-locked by every operation that modifies the disk.
	mu sync.RWMutex
	// raised is closed when the fence is raised.
	raised chan struct{}
}

// ErrStopped is returned by operations after their fence has been raised.
var ErrStopped = errors.New("storage: this part of the store was stopped")

// NewFence returns a fence that is not raised.
func NewFence() *Fence { return &Fence{raised: make(chan struct{})} }

// Raise makes all later operations fail. Raise may be called more than once, but not concurrently.
func (f *Fence) Raise() {
	if f.up.CompareAndSwap(false, true) {
		close(f.raised)
	}
}

// Up reports whether Raise was called.
func (f *Fence) Up() bool { return f.up.Load() }

// Drain waits for operations that began before Raise.
func (f *Fence) Drain() {
	f.mu.Lock()
	//nolint:staticcheck // an empty critical section waits for the readers
	f.mu.Unlock()
}

// do runs op unless the fence is raised.
func (f *Fence) do(op func() error) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.up.Load() {
		return ErrStopped
	}
	return op()
}

// errorPause is how long a failed operation waits before it returns its error to Pebble. Once the
// fence is raised, stoppedPause applies instead. Pebble retries a failed flush or compaction
// immediately, and keeps retrying until the database is closed [source: pebble compaction.go,
// flush], so without a delay Pebble would spin. Pebble holds no lock during the file operations of
// flushes and compactions.
const (
	errorPause   = 50 * time.Millisecond
	stoppedPause = 2 * time.Millisecond
)

// Pause returns err after a delay that slows down Pebble's retries. There is no delay if err is
// nil or only reports that a file exists or is missing.
func (f *Fence) Pause(err error) error {
	if err == nil || oserror.IsNotExist(err) || oserror.IsExist(err) {
		return err
	}
	d, raised := errorPause, f.raised
	if f.Up() {
		d, raised = stoppedPause, nil
	}
	wake.After(d, raised)
	return err
}

// FS returns a version of fs that the fence guards.
func (f *Fence) FS(fs vfs.FS) vfs.FS { return &fencedFS{FS: fs, fence: f} }

// SlowFS is like FS, but delays errors as Pause does. The result is meant for Pebble.
func (f *Fence) SlowFS(fs vfs.FS) vfs.FS { return &fencedFS{FS: fs, fence: f, slow: true} }

type fencedFS struct {
	vfs.FS

	fence *Fence
	slow  bool
}

func (f *fencedFS) change(op func() error) error {
	err := f.fence.do(op)
	if f.slow {
		return f.fence.Pause(err)
	}
	return err
}

func (f *fencedFS) open(op func() (vfs.File, error)) (vfs.File, error) {
	var file vfs.File
	err := f.change(func() (err error) {
		file, err = op()
		return err
	})
	if err != nil {
		return nil, err
	}
	return &fencedFile{File: file, fs: f}, nil
}

func (f *fencedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return f.open(func() (vfs.File, error) { return f.FS.Create(name, c) })
}

func (f *fencedFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.open(func() (vfs.File, error) { return f.FS.OpenReadWrite(name, c, opts...) })
}

func (f *fencedFS) ReuseForWrite(oldname, newname string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return f.open(func() (vfs.File, error) { return f.FS.ReuseForWrite(oldname, newname, c) })
}

func (f *fencedFS) OpenDir(name string) (vfs.File, error) {
	return f.open(func() (vfs.File, error) { return f.FS.OpenDir(name) })
}

func (f *fencedFS) Link(oldname, newname string) error {
	return f.change(func() error { return f.FS.Link(oldname, newname) })
}

func (f *fencedFS) Remove(name string) error {
	return f.change(func() error { return f.FS.Remove(name) })
}

func (f *fencedFS) RemoveAll(name string) error {
	return f.change(func() error { return f.FS.RemoveAll(name) })
}

func (f *fencedFS) Rename(oldname, newname string) error {
	return f.change(func() error { return f.FS.Rename(oldname, newname) })
}

func (f *fencedFS) MkdirAll(dir string, perm os.FileMode) error {
	return f.change(func() error { return f.FS.MkdirAll(dir, perm) })
}

func (f *fencedFS) Unwrap() vfs.FS { return f.FS }

// fencedFile is an open file that a fence guards.
type fencedFile struct {
	vfs.File
	fs *fencedFS
}

func (f *fencedFile) Write(p []byte) (n int, err error) {
	err = f.fs.change(func() (err error) { n, err = f.File.Write(p); return err })
	return n, err
}

func (f *fencedFile) WriteAt(p []byte, off int64) (n int, err error) {
	err = f.fs.change(func() (err error) { n, err = f.File.WriteAt(p, off); return err })
	return n, err
}

func (f *fencedFile) Preallocate(offset, length int64) error {
	return f.fs.change(func() error { return f.File.Preallocate(offset, length) })
}

func (f *fencedFile) Sync() error { return f.fs.change(f.File.Sync) }

func (f *fencedFile) SyncData() error { return f.fs.change(f.File.SyncData) }

func (f *fencedFile) SyncTo(length int64) (full bool, err error) {
	err = f.fs.change(func() (err error) { full, err = f.File.SyncTo(length); return err })
	return full, err
}
