package faultfs

import "github.com/cockroachdb/pebble/v2/vfs"

// WrapReads returns a file system that calls the given hook before every read of a file that was opened only for
// reading. If the hook returns an error, the read fails with that error.
func WrapReads(fs vfs.FS, before func(path string) error) vfs.FS {
	return &readsFS{FS: fs, before: before}
}

type readsFS struct {
	vfs.FS

	before func(path string) error
}

func (f *readsFS) Unwrap() vfs.FS { return f.FS }

func (f *readsFS) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.Open(path, opts...)
	if err != nil {
		return nil, err
	}
	return &readsFile{File: file, fs: f, path: path}, nil
}

type readsFile struct {
	vfs.File

	fs   *readsFS
	path string
}

func (f *readsFile) Read(p []byte) (int, error) {
	if err := f.fs.before(f.path); err != nil {
		return 0, err
	}
	return f.File.Read(p)
}

func (f *readsFile) ReadAt(p []byte, offset int64) (int, error) {
	if err := f.fs.before(f.path); err != nil {
		return 0, err
	}
	return f.File.ReadAt(p, offset)
}
