package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/internal/states"
)

// windowBytes is how much of a table one request to a bucket fetches.
const windowBytes = 128 << 10

// Records reads the records in a backup.
type Records interface {
	storage.Reader
	io.Closer
}

// Open reads the backup in its place, without restoring it. The reads fetch only the parts of the files
// that they need, and fail once ctx is done. For the errors, see [IsDamage].
func (b *Backup) Open(ctx context.Context) (Records, error) {
	const dir = "states"
	view := &tableFS{FS: vfs.NewMem(), ctx: ctx, of: b, tables: make(map[string]entry)}
	if err := view.MkdirAll(dir, 0o750); err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	for _, e := range b.list.entries {
		if !strings.HasPrefix(e.Name, dir+"/") || strings.HasSuffix(e.Name, ".log") { // Pebble's logs are empty
			continue
		}
		if err := view.add(e); err != nil {
			return nil, err
		}
	}
	records, err := states.OpenReadOnly(view, dir)
	if err != nil {
		return nil, fmt.Errorf("backup: open %s: %w", b.Dir, err)
	}
	return records, nil
}

// IsDamage reports whether an error of Open or of a read means that the backup is damaged, as opposed to a
// failure to fetch it.
func IsDamage(err error) bool {
	return errors.Is(err, ErrDamaged) || errors.Is(err, embedded.ErrCorrupt)
}

// tableFS shows a backup to Pebble. It has the small files in memory, and an empty file in place of each table.
type tableFS struct {
	vfs.FS

	ctx    context.Context // Pebble's reads have none
	of     *Backup
	tables map[string]entry // by path
}

func (t *tableFS) add(e entry) error {
	if !e.isTable() {
		return t.of.readInto(t.ctx, e, t.FS, e.Name, func(int64) {})
	}
	t.tables[e.Name] = e
	empty, err := t.Create(e.Name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	return empty.Close()
}

// Open implements vfs.FS.
func (t *tableFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	e, isTable := t.tables[name]
	if isTable && t.of.bucket == nil {
		return t.of.fs.Open(pathAt(t.of.fs, t.of.Dir, e.Name), options...)
	}
	f, err := t.FS.Open(name, options...)
	if err != nil || !isTable {
		return f, err
	}
	return &remoteTable{File: f, in: t, entry: e}, nil
}

// Stat implements vfs.FS.
func (t *tableFS) Stat(name string) (vfs.FileInfo, error) {
	info, err := t.FS.Stat(name)
	if e, isTable := t.tables[name]; isTable && err == nil {
		return sizedInfo{info, e.Bytes}, nil
	}
	return info, err
}

type sizedInfo struct {
	vfs.FileInfo

	size int64
}

func (i sizedInfo) Size() int64 { return i.size }

// remoteTable is a table in a bucket. Pebble reads small blocks, so the table keeps the last window.
type remoteTable struct {
	vfs.File

	in    *tableFS
	entry entry

	mu     sync.Mutex
	offset int64 // of the window
	window []byte
}

// Stat implements vfs.File.
func (r *remoteTable) Stat() (vfs.FileInfo, error) { return r.in.Stat(r.entry.Name) }

// ReadAt implements io.ReaderAt.
func (r *remoteTable) ReadAt(p []byte, offset int64) (n int, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for n < len(p) {
		at := offset + int64(n)
		if at >= r.entry.Bytes {
			return n, io.EOF
		}
		if at < r.offset || at >= r.offset+int64(len(r.window)) {
			if err := r.fetch(at - at%windowBytes); err != nil {
				return n, err
			}
		}
		n += copy(p[n:], r.window[at-r.offset:])
	}
	return n, nil
}

func (r *remoteTable) fetch(offset int64) error {
	window := make([]byte, min(windowBytes, r.entry.Bytes-offset))
	bucket := r.in.of.bucket
	err := bucket.ReadAt(r.in.ctx, r.entry.key(), window, offset)
	if errors.Is(err, fs.ErrNotExist) { // Pebble would look for the file on the disk
		return fmt.Errorf("%w: %s is missing", ErrDamaged, urlOf(bucket, r.entry.key()))
	}
	if err == nil {
		r.offset, r.window = offset, window
	}
	return err
}
