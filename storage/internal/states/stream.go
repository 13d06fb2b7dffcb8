package states

import (
	"bufio"
	"cmp"
	"errors"
	"io"
	"os"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// streamBytes is how much of a table is written, or read in order, at a time. Pebble would make a system call for
// each block of 4 kB.
const streamBytes = 128 << 10

var (
	readBuffers  = sync.Pool{New: func() any { return new([streamBytes]byte) }}
	writeBuffers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, streamBytes) }}
)

// sequentialTable is a table that one compaction or one long scan has opened for itself [source: vfs_readable.go,
// switchToOSReadahead]. It is not safe for concurrent use.
type sequentialTable struct {
	vfs.File

	// buffer has the bytes of the file from start up to end. It is nil after a failed read, so that a bad sector fails
	// only the reads that need it.
	buffer     *[streamBytes]byte
	start, end int64
}

func newSequentialTable(file vfs.File) *sequentialTable {
	buffer, _ := readBuffers.Get().(*[streamBytes]byte)
	return &sequentialTable{File: file, buffer: buffer}
}

func (f *sequentialTable) ReadAt(p []byte, offset int64) (int, error) {
	end := offset + int64(len(p))
	if f.buffer != nil && end > f.end && len(p) <= streamBytes/8 { // a larger block is not worth a copy
		f.fill(offset)
	}
	if f.buffer == nil || offset < f.start || end > f.end {
		return f.File.ReadAt(p, offset)
	}
	return copy(p, f.buffer[offset-f.start:]), nil
}

func (f *sequentialTable) fill(offset int64) {
	n, err := f.File.ReadAt(f.buffer[:], offset)
	f.start, f.end = offset, offset+int64(n)
	if err != nil && !errors.Is(err, io.EOF) {
		f.buffer = nil
	}
}

func (f *sequentialTable) Close() error {
	if f.buffer != nil {
		readBuffers.Put(f.buffer)
		f.buffer = nil
	}
	return f.File.Close()
}

// bufferedTable is a table that is being written. After a failed write, all further writes and syncs fail.
//
// A failed sync also closes the file, because Pebble then does not [source: vfs, syncingFile.Close]. Pebble deletes the
// table, but an open file would keep its space until the next garbage collection.
type bufferedTable struct {
	vfs.File

	buffer *bufio.Writer // nil once the file is closed
	// closed is the error of any call after that.
	closed error
}

func newBufferedTable(file vfs.File) *bufferedTable {
	buffer, _ := writeBuffers.Get().(*bufio.Writer)
	buffer.Reset(file)
	return &bufferedTable{File: file, buffer: buffer}
}

func (f *bufferedTable) Write(p []byte) (int, error) {
	if f.closed != nil {
		return 0, f.closed
	}
	return f.buffer.Write(p)
}

func (f *bufferedTable) Sync() error { return f.syncWith(f.File.Sync) }

func (f *bufferedTable) SyncData() error { return f.syncWith(f.File.SyncData) }

func (f *bufferedTable) SyncTo(length int64) (full bool, err error) {
	err = f.syncWith(func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, err
}

// syncWith empties the buffer, and calls one of the file's methods that sync.
func (f *bufferedTable) syncWith(method func() error) error {
	if f.closed != nil {
		return f.closed
	}
	err := f.buffer.Flush()
	if err == nil {
		err = method()
	}
	if err != nil {
		_ = f.release(err) // the table is lost anyway
	}
	return err
}

func (f *bufferedTable) Close() error {
	if f.closed != nil {
		return f.closed
	}
	err := f.buffer.Flush()
	return cmp.Or(err, f.release(os.ErrClosed))
}

// release closes the file, after which all calls fail with the given error.
func (f *bufferedTable) release(err error) error {
	f.buffer.Reset(nil)
	writeBuffers.Put(f.buffer)
	f.buffer, f.closed = nil, err
	return f.File.Close()
}
