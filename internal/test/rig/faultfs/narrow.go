package faultfs

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/wake"
)

// Narrow returns a file system on which the writes of all tables together take the given bytes a second.
func Narrow(fs vfs.FS, rate int64) vfs.FS { return &narrowFS{FS: fs, rate: rate} }

type narrowFS struct {
	vfs.FS

	rate int64

	mu   sync.Mutex
	idle time.Time // when the writes so far are done
}

func (fs *narrowFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return narrowFile{f, fs}, nil
}

type narrowFile struct {
	vfs.File

	fs *narrowFS
}

// Write takes turns with concurrent writes, block by block.
func (f narrowFile) Write(p []byte) (int, error) {
	for block := range slices.Chunk(p, 4<<10) {
		f.fs.mu.Lock()
		delay := max(time.Until(f.fs.idle), 0) + time.Duration(int64(len(block))*int64(time.Second)/f.fs.rate)
		f.fs.idle = time.Now().Add(delay)
		f.fs.mu.Unlock()
		wake.After(delay, nil)
	}
	return f.File.Write(p)
}
