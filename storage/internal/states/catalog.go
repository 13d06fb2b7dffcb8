package states

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/internal/files"
)

// rewriteTemp is a name that Pebble deletes when it opens, and never uses.
const rewriteTemp = "temporary.000000.dbtmp"

// catalog is a file system that remembers the files that describe Pebble's tables: the current MANIFEST, the
// markers and the OPTIONS. Pebble cannot be made to write them again, and takes a damaged MANIFEST for a shorter
// one. With their content in memory, any damage can be noticed and repaired.
type catalog struct {
	vfs.FS

	dir string
	// busy is a lock that is acquired by sending a value. It guards known, and the fields of its files.
	busy  chan struct{}
	known map[string]*catalogFile // by path
}

type catalogFile struct {
	vfs.File // nil unless Pebble has the file open

	of      *catalog
	path    string
	content []byte // only grows
}

func newCatalog(fs vfs.FS, dir string) *catalog {
	return &catalog{FS: fs, dir: dir, busy: make(chan struct{}, 1), known: make(map[string]*catalogFile)}
}

func (c *catalog) lock()   { c.busy <- struct{}{} }
func (c *catalog) unlock() { <-c.busy }

func (c *catalog) named(path, prefix string) bool {
	return c.PathDir(path) == c.dir && strings.HasPrefix(c.PathBase(path), prefix)
}

// opened adds the files that Pebble has found or renamed, and not created, while it opened.
func (c *catalog) opened() error {
	c.lock()
	defer c.unlock()
	names, err := c.List(c.dir)
	for _, name := range names {
		f := &catalogFile{of: c, path: c.PathJoin(c.dir, name)}
		if c.named(f.path, "OPTIONS-") || c.named(f.path, "marker.format-version.") {
			if f.content, err = files.Read(c.FS, f.path, -1); err != nil {
				return err
			}
			c.known[f.path] = f
		}
	}
	return err
}

func (c *catalog) Create(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := c.FS.Create(path, category)
	if err != nil || (!c.named(path, "MANIFEST-") && !c.named(path, "marker.")) {
		return file, err
	}
	f := &catalogFile{File: file, of: c, path: path}
	c.lock()
	defer c.unlock()
	c.known[path] = f
	return f, nil
}

func (c *catalog) Remove(path string) error {
	if c.named(path, "marker.") {
		c.lock()
		delete(c.known, path)
		c.unlock()
	}
	return c.FS.Remove(path)
}

// all returns the files, each MANIFEST before the marker that names it.
func (c *catalog) all() []*catalogFile {
	c.lock()
	defer c.unlock()
	return slices.SortedFunc(maps.Values(c.known), func(a, b *catalogFile) int { return strings.Compare(a.path, b.path) })
}

func (f *catalogFile) Write(p []byte) (int, error) {
	f.of.lock()
	defer f.of.unlock()
	longer := append(f.content, p...) // before the write, which may change p
	n, err := f.File.Write(p)
	f.content = longer[:len(f.content)+n]
	return n, err
}

func (f *catalogFile) Sync() error {
	f.of.lock()
	defer f.of.unlock()
	return f.File.Sync()
}

func (f *catalogFile) Close() error {
	f.of.lock()
	defer f.of.unlock()
	if f.of.named(f.path, "MANIFEST-") { // the next one replaces it
		delete(f.of.known, f.path)
	}
	file := f.File
	f.File = nil
	return file.Close()
}

// check compares the file in fs with what has been written to it, unless Pebble no longer needs it.
func (f *catalogFile) check(fs vfs.FS) error {
	f.of.lock()
	want := f.content
	f.of.unlock()
	got, err := files.Read(fs, f.path, int64(len(want)))
	f.of.lock()
	defer f.of.unlock()
	switch {
	case f.of.known[f.path] != f:
		return nil
	case err == nil && !bytes.Equal(got, want):
		return files.Corrupt(f.path, int64(sharedPrefix(got, want)), "the file differs from what was written")
	default:
		return err
	}
}

// rewrite replaces the file atomically. If it cannot tell which of the two files a power failure would leave,
// it calls failed before Pebble can write again.
func (f *catalogFile) rewrite(failed func(error)) error {
	c := f.of
	c.lock()
	defer c.unlock()
	if c.known[f.path] != f {
		return nil
	}
	temp := c.PathJoin(c.dir, rewriteTemp)
	file, err := c.FS.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = file.Write(bytes.Clone(f.content))
	if err := errors.Join(err, file.Sync()); err != nil {
		return errors.Join(err, file.Close(), c.FS.Remove(temp))
	}
	if err := errors.Join(c.Rename(temp, f.path), atomicfile.SyncDir(c.FS, c.dir)); err != nil {
		failed(err)
		return errors.Join(err, file.Close())
	}
	if f.File != nil {
		f.File, file = file, f.File
	}
	_ = file.Close() // it is synced, or has been replaced
	return nil
}
