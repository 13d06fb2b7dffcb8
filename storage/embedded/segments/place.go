package segments

import (
	"context"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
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
	// Walk calls yield for the keys that begin with dir and sort after the given text, until yield
	// returns false. The keys may come in any order, and more than once.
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

// tempSuffix ends the name of a file that is being written.
const tempSuffix = ".tmp"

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
	return atomicfile.Write(d.FS, name, name+tempSuffix, io.NewSectionReader(content, 0, size))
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

// Prune deletes the segments that no backup needs. The map has the earliest point of a backup for each source
// that has one. Of such a source, Prune deletes the segments that end before the point, except the last of them,
// and those from after the time abandoned, whose purges a backup without a point needs.
// It deletes the whole log of any other source, unless that has a segment from after the time abandoned, and so
// may still get its first backup.
func Prune(ctx context.Context, place Place, needed map[string]Point, abandoned time.Time) error {
	old := make(map[string][]string) // by source, including unfinished files
	inUse := make(map[string]bool)
	err := place.Walk(ctx, root, "", func(key string) bool {
		s, ok := parseKey(strings.TrimSuffix(key, tempSuffix))
		source := s.end().Source()
		first, isNeeded := needed[source]
		// A time in the future is wrong, and must not keep a log for years.
		recent := !abandoned.IsZero() && s.Until.After(abandoned) && time.Until(s.Until) < time.Minute
		inUse[source] = inUse[source] || recent
		if ok && !recent && (!isNeeded || s.end().Before(first)) {
			old[source] = append(old[source], key)
		}
		return true
	})
	if err != nil {
		return fmt.Errorf("prune the log: %w", err)
	}
	for source, keys := range old {
		slices.Sort(keys)
		keys = slices.Compact(keys)
		if _, isNeeded := needed[source]; isNeeded {
			last := len(keys) - 1
			for last > 0 && strings.HasSuffix(keys[last], tempSuffix) {
				last--
			}
			keys = keys[:last]
		} else if inUse[source] || abandoned.IsZero() {
			continue
		}
		for some := range slices.Chunk(keys, parallelDeletions) {
			if err := deleteAll(ctx, place, some); err != nil {
				return fmt.Errorf("prune the log: %w", err)
			}
		}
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
