package states

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/internal/files"
)

// compactionWrites is the category of the tables that compactions create [source: compaction.go,
// getDiskWriteCategoryForCompaction].
const compactionWrites vfs.DiskWriteCategory = "pebble-compaction"

// pebbleFS is the file system that Pebble uses. It is a fenced file system that also intercepts
// the failures that would make Pebble end the process. Pebble panics if it cannot sync its
// directory while moving a marker [source: atomicfs, Marker.Move]. If Pebble cannot write its
// MANIFEST, Pebble calls Fatalf and has no consistent state to continue from [source:
// version_set.go, UpdateVersionLocked].
//
// For Pebble's directory, markers and MANIFEST, a failure raises the fence and is then reported to
// Pebble as a success. Hiding the failure is safe because all of Pebble's later writes and
// deletions fail, so Pebble cannot delete anything on the false belief that other data is durable.
// Pebble's Close still works normally.
//
// In the snapshot directory, failures are passed on to Pebble and nothing is synced.
type pebbleFS struct {
	vfs.FS

	fence *files.Fence
	// prompt is fenced too, but does not delay its errors.
	prompt vfs.FS
	// dir is Pebble's directory, and snapshots is the directory for snapshots.
	dir, snapshots string
	// failed is a callback that raises the fence. The callback receives each error before the error
	// is hidden from Pebble.
	failed func(error)
	// The callback spare returns an error while the disk is too full for new tables.
	spare func() error
	// compactions decides when compactions may write.
	compactions *compactionGate

	// toDelete holds the files whose deletion is deferred until release is called.
	mu       sync.Mutex
	toDelete []string
	released bool
}

// Remove defers the deletion of tables and MANIFESTs until release is called. When Pebble opens,
// it deletes the files that are obsolete according to the MANIFEST that Pebble has read. That
// MANIFEST may exist only in the page cache, so the files could still be needed after a power
// failure.
//
// Remove also syncs the directory before removing a marker. Pebble removes it before its successor is
// durable [source: atomicfs, Marker.Move], and takes a directory that has neither for an empty database.
func (f *pebbleFS) Remove(name string) error {
	f.syncBeforeMarker(name)
	base := f.PathBase(name)
	if strings.HasSuffix(base, ".sst") || strings.HasSuffix(base, ".blob") || strings.HasPrefix(base, "MANIFEST-") {
		f.mu.Lock()
		defer f.mu.Unlock()
		if !f.released {
			f.toDelete = append(f.toDelete, name)
			return nil
		}
	}
	return f.FS.Remove(name)
}

// release performs the deferred deletions. The MANIFEST must be durable by now.
func (f *pebbleFS) release() {
	f.mu.Lock()
	f.released = true
	toDelete := f.toDelete
	f.toDelete = nil
	f.mu.Unlock()
	for _, name := range toDelete {
		_ = f.FS.Remove(name) // if the removal fails, the file is deleted when Pebble is next opened
	}
}

// vital reports whether a failure on the named file would be fatal to Pebble.
func (f *pebbleFS) vital(name string) bool {
	base := f.PathBase(name)
	return f.PathDir(name) == f.dir && (strings.HasPrefix(base, "MANIFEST-") || strings.HasPrefix(base, "marker."))
}

// syncBeforeMarker syncs the directory if the named file is a marker. If that fails, the fence stops the change.
func (f *pebbleFS) syncBeforeMarker(name string) {
	if strings.HasPrefix(f.PathBase(name), "marker.") && f.vital(name) {
		if err := atomicfile.SyncDir(f.FS, f.dir); err != nil {
			f.failed(err)
		}
	}
}

// Create refuses to create tables while f.spare reports too little space, so that the MANIFEST and
// the log do not run into a full disk.
//
// Create also syncs the directory before creating a marker. Pebble itself syncs the directory only
// once for both a new MANIFEST and the marker that points to it. Without the extra sync, the
// marker could survive a power failure while the MANIFEST is lost.
func (f *pebbleFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if c == compactionWrites {
		return f.createForCompaction(name)
	}
	base := f.PathBase(name)
	if strings.HasSuffix(base, ".sst") {
		if err := f.spare(); err != nil {
			return nil, f.fence.Pause(err)
		}
	}
	f.syncBeforeMarker(name)
	if f.PathDir(name) == f.dir && strings.HasSuffix(base, ".log") {
		// Pebble closes its empty log under its lock, where a delayed error would stop the clock of a simulation.
		return f.prompt.Create(name, c)
	}
	file, err := f.FS.Create(name, c)
	switch {
	case f.snapshots != "" && strings.HasPrefix(name, f.snapshots):
		return files.Unsynced(file, err)
	case err == nil && strings.HasSuffix(base, ".sst"):
		return newBufferedTable(file), nil
	case !f.vital(name):
		return file, err
	}
	if err != nil {
		f.failed(fmt.Errorf("create %s: %w", name, err))
		file, _ = vfs.NewMem().Create(base, c) // takes the writes; an empty file system cannot refuse
	}
	return &vitalFile{File: file, name: name, failed: f.failed}, nil
}

// createForCompaction creates a table of a compaction.
func (f *pebbleFS) createForCompaction(name string) (vfs.File, error) {
	if err := f.compactions.await(); err != nil {
		return nil, f.fence.Pause(err)
	}
	if err := f.spare(); err != nil {
		return nil, f.compactions.note(err)
	}
	file, err := f.FS.Create(name, compactionWrites)
	if err != nil {
		return nil, f.compactions.note(err)
	}
	return newBufferedTable(claimingTable{File: file, gate: f.compactions}), nil
}

func (f *pebbleFS) OpenDir(name string) (vfs.File, error) {
	file, err := f.FS.OpenDir(name)
	switch {
	case f.snapshots != "" && strings.HasPrefix(name, f.snapshots):
		return files.Unsynced(file, err)
	case err != nil || name != f.dir:
		return file, err
	}
	return &vitalFile{File: file, name: name, failed: f.failed}, nil
}

// Open makes Pebble treat a file that cannot be read like one that fails its checksum. So do List and Stat.
func (f *pebbleFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.Open(name, opts...)
	if err != nil {
		return nil, asPebbleCorruption(err)
	}
	if slices.Contains(opts, vfs.SequentialReadsOption) {
		file = newSequentialTable(file)
	}
	return readFile{file}, nil
}

func (f *pebbleFS) List(dir string) ([]string, error) {
	names, err := f.FS.List(dir)
	return names, asPebbleCorruption(err)
}

func (f *pebbleFS) Stat(name string) (vfs.FileInfo, error) {
	info, err := f.FS.Stat(name)
	return info, asPebbleCorruption(err)
}

// readFile is open for reading. Pebble uses ReadAt only for tables.
type readFile struct{ vfs.File }

func (f readFile) Read(p []byte) (int, error) {
	n, err := f.File.Read(p)
	return n, asPebbleCorruption(err)
}

func (f readFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if n < len(p) { // a read can fail by accident, and damage costs a replica all its data
		n, err = f.File.ReadAt(p, offset)
	}
	if n < len(p) && errors.Is(err, io.EOF) { // Pebble reads only within the size that the table had
		return n, fmt.Errorf("%w: the table ends before offset %d", pebble.ErrCorruption, offset+int64(len(p)))
	}
	return n, asPebbleCorruption(err)
}

func asPebbleCorruption(err error) error {
	if errors.Is(files.Unreadable(err), files.ErrCorrupt) {
		return fmt.Errorf("%w: %w", pebble.ErrCorruption, err)
	}
	return err
}

// Lock does nothing. The store's own lock covers Pebble's directory, and a fenced Pebble instance
// must not lock out its successor.
func (f *pebbleFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }

// vitalFile is a MANIFEST, a marker or Pebble's directory. A vitalFile passes errors to the
// callback pebbleFS.failed instead of returning the errors.
type vitalFile struct {
	vfs.File
	name   string
	failed func(error)
}

func (f *vitalFile) Write(p []byte) (int, error) {
	if _, err := f.File.Write(p); err != nil {
		f.failed(fmt.Errorf("write %s: %w", f.name, err))
	}
	return len(p), nil
}

func (f *vitalFile) Sync() error {
	if err := f.File.Sync(); err != nil {
		f.failed(fmt.Errorf("sync %s: %w", f.name, err))
	}
	return nil
}

func (f *vitalFile) SyncData() error { return f.Sync() }

func (f *vitalFile) SyncTo(int64) (bool, error) { return true, f.Sync() }

func (f *vitalFile) Preallocate(int64, int64) error { return nil }

func (f *vitalFile) Close() error {
	if err := f.File.Close(); err != nil {
		f.failed(fmt.Errorf("close %s: %w", f.name, err))
	}
	return nil
}
