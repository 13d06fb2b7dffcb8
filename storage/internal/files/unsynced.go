package files

import "github.com/cockroachdb/pebble/v2/vfs"

// WithoutSyncs returns a version of fs whose syncs do nothing. The result is for files that need
// not survive a power failure, such as a snapshot's files. Syncing such files would only delay the
// journal's syncs.
func WithoutSyncs(fs vfs.FS) vfs.FS { return unsyncedFS{fs} }

type unsyncedFS struct{ vfs.FS }

func (f unsyncedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return Unsynced(f.FS.Create(name, c))
}

func (f unsyncedFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return Unsynced(f.FS.OpenReadWrite(name, c, opts...))
}

func (f unsyncedFS) OpenDir(name string) (vfs.File, error) { return Unsynced(f.FS.OpenDir(name)) }

// Unsynced wraps the result of opening a file, so that the file's syncs do nothing.
func Unsynced(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return unsyncedFile{file}, nil
}

type unsyncedFile struct{ vfs.File }

func (unsyncedFile) Sync() error                { return nil }
func (unsyncedFile) SyncData() error            { return nil }
func (unsyncedFile) SyncTo(int64) (bool, error) { return true, nil }
