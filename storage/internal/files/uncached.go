package files

import (
	"github.com/cockroachdb/pebble/v2/vfs"
)

// evictBytes is how much of a file leaves the page cache at a time. It is the size of the largest pages.
const evictBytes = 2 << 20

// Uncached returns a file system for checks. On Linux, its reads come from the disk, because the page cache can
// hold a good copy of a bad sector. Each read first passes its size to admit, which may delay or refuse it.
// An open file is not safe for concurrent use.
func Uncached(fs vfs.FS, admit func(bytes int) error) vfs.FS {
	return &uncachedFS{FS: fs, admit: admit}
}

type uncachedFS struct {
	vfs.FS

	admit func(bytes int) error
}

func (f *uncachedFS) Unwrap() vfs.FS { return f.FS }

func (f *uncachedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.Open(name, opts...)
	if err != nil {
		return nil, err
	}
	return &uncachedFile{File: file, admit: f.admit, evicted: make(map[int64]bool)}, nil
}

type uncachedFile struct {
	vfs.File

	admit   func(bytes int) error
	evicted map[int64]bool // by offset
	offset  int64          // of the next Read
}

func (f *uncachedFile) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, f.offset)
	f.offset += int64(n)
	return n, err
}

func (f *uncachedFile) ReadAt(p []byte, offset int64) (int, error) {
	if err := f.admit(len(p)); err != nil {
		return 0, err
	}
	for at := offset - offset%evictBytes; at < offset+int64(len(p)); at += evictBytes {
		if !f.evicted[at] && f.Fd() != vfs.InvalidFd {
			f.evicted[at] = true
			evict(f.Fd(), at, evictBytes)
		}
	}
	return f.File.ReadAt(p, offset)
}
