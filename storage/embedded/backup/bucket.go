package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/embedded/segments"
)

// Bucket is a store of objects, such as a part of an S3 bucket. An object must become visible as a
// whole, and reads and listings must reflect every write that has returned.
type Bucket interface {
	segments.Place

	// List returns the sizes of the objects whose keys begin with dir. Unless recursive is set, it
	// omits the keys that have further slashes. The size is
	// negative if the listing shows that the object is in an archive, from which it cannot be read.
	List(ctx context.Context, dir string, recursive bool) (map[string]int64, error)
	// ReadAt fills p with the part of an object at an offset. It returns fs.ErrNotExist like Get.
	ReadAt(ctx context.Context, key string, p []byte, offset int64) error
	// Archived reports whether an object is in an archive although List has returned its size.
	Archived(ctx context.Context, key string) (bool, error)
}

// Suffixes and prefixes of the keys in a bucket; see doc.go.
const (
	ManifestSuffix = ".manifest"
	doneSuffix     = ".done"
	filesDir       = "files/"
)

// tagLength is the number of random characters that make the name of a backup in a bucket unique.
const tagLength = 8

var nameTag = regexp.MustCompile(fmt.Sprintf(`^-[a-z2-7]{%d}$`, tagLength))

// IsBucketName reports whether name has the form of the name of a backup in a bucket.
func IsBucketName(name string) bool {
	at := min(len(name), len(nameForm))
	_, err := time.Parse(nameForm, name[:at])
	return err == nil && nameTag.MatchString(name[at:])
}

// key returns the key of the object that holds the file.
func (e *entry) key() string { return filesDir + e.In + "/" + e.Name }

func urlOf(b Bucket, key string) string { return b.String() + "/" + key }

// catalog lists the backups in a bucket.
type catalog struct {
	// names holds the names that have a manifest, oldest first.
	names []string
	// done holds the names that have the mark of a finished upload.
	done map[string]bool
	// archived holds the names whose manifests are in an archive.
	archived map[string]bool
}

func readCatalog(ctx context.Context, b Bucket) (catalog, error) {
	keys, err := b.List(ctx, "", false)
	if err != nil {
		return catalog{}, fmt.Errorf("backup: %w", err)
	}
	c := catalog{done: make(map[string]bool), archived: make(map[string]bool)}
	for key, size := range keys {
		if name, ok := strings.CutSuffix(key, ManifestSuffix); ok && IsBucketName(name) {
			c.names = append(c.names, name)
			c.archived[name] = size < 0
		} else if name, ok := strings.CutSuffix(key, doneSuffix); ok && IsBucketName(name) {
			c.done[name] = true
		}
	}
	slices.Sort(c.names)
	return c, nil
}

func (c catalog) has(name string) bool {
	_, found := slices.BinarySearch(c.names, name)
	return found
}

// finished returns the names of the finished backups, oldest first.
func (c catalog) finished() []string {
	return slices.DeleteFunc(slices.Clone(c.names), func(name string) bool { return !c.done[name] })
}

// listFiles returns the sizes of the objects that backups have uploaded.
func listFiles(ctx context.Context, b Bucket) (map[string]int64, error) {
	sizes, err := b.List(ctx, filesDir, true)
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	for key := range sizes {
		if name, _, ok := strings.Cut(strings.TrimPrefix(key, filesDir), "/"); !ok || !IsBucketName(name) {
			delete(sizes, key)
		}
	}
	return sizes, nil
}

// storedIn reports whether a result of listFiles includes the file, outside an archive.
func (e *entry) storedIn(sizes map[string]int64) bool {
	size, ok := sizes[e.key()]
	return ok && size == e.Bytes
}

// getList downloads the manifest of a backup. It fails with ErrNone, ErrNewer, ErrDamaged or the
// bucket's error. With ErrDamaged, it may also return the readable part of the manifest.
func getList(ctx context.Context, b Bucket, name string) (*list, error) {
	path := urlOf(b, name+ManifestSuffix)
	in, err := b.Get(ctx, name+ManifestSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w at %s", ErrNone, urlOf(b, name))
	}
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	defer in.Close()
	// A broken download must not look like a torn manifest, so the download ends before the parsing.
	content, err := io.ReadAll(in)
	if err != nil {
		return nil, fmt.Errorf("backup: read %s: %w", path, err)
	}
	l, err := parseList(bytes.NewReader(content), path)
	switch {
	case err != nil:
		return nil, err
	case l.Version == 0:
		return nil, errTorn(path)
	case !l.whole:
		return l, errTorn(path)
	default:
		return l, nil
	}
}

// FindIn is like [Find] for the named backup in a bucket, or for the newest one if the name is
// empty. The backup is restored into fsys.
func FindIn(ctx context.Context, fsys vfs.FS, b Bucket, name string) (*Backup, error) {
	c, err := readCatalog(ctx, b)
	if err != nil {
		return nil, err
	}
	finished, named := c.finished(), name != ""
	switch {
	case name != "" && !slices.Contains(finished, name):
		return nil, fmt.Errorf("%w at %s: it has been deleted, or its upload did not finish", ErrNone, urlOf(b, name))
	case len(finished) > 0:
	case len(c.names) > 0:
		return nil, fmt.Errorf("%w in %s: no upload has finished; run quern backup again to resume", ErrNone, b)
	default:
		return nil, fmt.Errorf("%w in %s", ErrNone, b)
	}
	open := func(name string) (*Backup, error) {
		l, err := getList(ctx, b, name)
		if l == nil {
			return nil, err
		}
		found := newBackup(fsys, b, urlOf(b, name), l)
		found.named = named
		return found, err
	}
	if named {
		return open(name)
	}
	return newest(finished, open)
}
