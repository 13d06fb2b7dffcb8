package segments

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

// Place holds segments as objects: a bucket, or a [Dir]. An object must become visible as a whole, and
// reads and listings must reflect every write that has returned. The methods may be called concurrently.
type Place interface {
	// String returns the place's path or URL.
	String() string
	Put(ctx context.Context, key string, content io.ReaderAt, size int64) error
	// Get returns fs.ErrNotExist if the object does not exist.
	Get(ctx context.Context, key string) (io.ReadCloser, error)
	// Walk calls yield for the keys that begin with dir and sort after the given text, in ascending
	// order, until yield returns false. Its memory does not grow with the number of keys.
	Walk(ctx context.Context, dir, after string, yield func(key string) bool) error
	// Delete succeeds if the object does not exist.
	Delete(ctx context.Context, key string) error
}

// Dir is a directory of backups, as a [Place].
type Dir struct {
	FS   vfs.FS
	Path string
}

// keyDepth is the number of slashes in the key of a segment.
const keyDepth = 4

// ownDir matches the names of the directories below root. Others are none of this package's business.
var ownDir = regexp.MustCompile(`^[0-9a-f]{8}([0-9a-f]{4}|[0-9a-f]{8}|-[a-z2-7]{8})$`)

func (d Dir) String() string { return d.Path }

func (d Dir) at(key string) string {
	return d.FS.PathJoin(append([]string{d.Path}, strings.Split(key, "/")...)...)
}

// Put implements Place. The object is durable when Put returns.
func (d Dir) Put(_ context.Context, key string, content io.ReaderAt, size int64) error {
	name, dir := d.at(key), d.at(path.Dir(key))
	if _, err := d.FS.Stat(dir); err != nil {
		if err := files.MakeDir(d.FS, dir); err != nil {
			return err
		}
	}
	temp := name + ".tmp"
	f, err := d.FS.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, io.NewSectionReader(content, 0, size))
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = d.FS.Rename(temp, name)
	}
	if err != nil {
		_ = d.FS.Remove(temp) // or else Prune does
		return err
	}
	return files.SyncDir(d.FS, dir)
}

// Get implements Place.
func (d Dir) Get(_ context.Context, key string) (io.ReadCloser, error) { return d.FS.Open(d.at(key)) }

// Walk implements Place.
func (d Dir) Walk(ctx context.Context, dir, after string, yield func(key string) bool) error {
	_, err := d.walk(ctx, dir, after, yield)
	return err
}

func (d Dir) walk(ctx context.Context, dir, after string, yield func(key string) bool) (more bool, err error) {
	names, err := d.FS.List(d.at(dir))
	if files.IsNotExist(err) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	slices.Sort(names)
	more = true
	for i := 0; i < len(names) && more && err == nil; i++ {
		key := dir + names[i]
		switch {
		case ctx.Err() != nil:
			err = ctx.Err()
		case strings.Count(key, "/") == keyDepth:
			more = key <= after || yield(key)
		case ownDir.MatchString(names[i]) && key+"/\xff" > after:
			more, err = d.walk(ctx, key+"/", after, yield)
		}
	}
	return more, err
}

// Delete implements Place. It also deletes the directories that become empty.
func (d Dir) Delete(_ context.Context, key string) error {
	if err := files.RemoveIfThere(d.FS, d.at(key)); err != nil {
		return err
	}
	for dir := path.Dir(key); dir != "." && d.FS.Remove(d.at(dir)) == nil; {
		dir = path.Dir(dir)
	}
	return nil
}

// parallelDeletions is the number of objects that Prune deletes at a time.
const parallelDeletions = 16

// Prune deletes the segments of a source that end before a point, except the last of them.
func Prune(ctx context.Context, place Place, before Point) error {
	return prune(ctx, place, before.Source(), before.key(), true)
}

// Remove deletes all segments of a source.
func Remove(ctx context.Context, place Place, source string) error {
	return prune(ctx, place, source, root+source+"/\xff", false)
}

func prune(ctx context.Context, place Place, source, limit string, keepLast bool) error {
	var keys []string
	var failed error
	last := 0 // the index in keys of the last segment; unfinished files may follow it
	err := place.Walk(ctx, root+source+"/", "", func(key string) bool {
		if key > limit {
			return false
		}
		if _, ok := parseKey(key); ok {
			last = len(keys)
		}
		keys = append(keys, key)
		if last >= parallelDeletions {
			failed = deleteAll(ctx, place, keys[:last])
			keys, last = slices.Delete(keys, 0, last), 0
		}
		return failed == nil
	})
	if keepLast {
		keys = keys[:last]
	}
	if err == nil && failed == nil {
		failed = deleteAll(ctx, place, keys)
	}
	if err := errors.Join(err, failed); err != nil {
		return fmt.Errorf("prune the log: %w", err)
	}
	return nil
}

// deleteAll deletes objects concurrently, and returns the first error.
func deleteAll(ctx context.Context, place Place, keys []string) error {
	errs := make([]error, len(keys))
	var deleting sync.WaitGroup
	for i, key := range keys {
		deleting.Go(func() { errs[i] = place.Delete(ctx, key) })
	}
	deleting.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}
