package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Backup is a complete backup.
type Backup struct {
	// Dir is the backup's directory, or its URL if it is in a bucket.
	Dir string
	// MadeAt is the time in the backup's name. StartedAt is the time at which the backup started, by
	// the clock of its writer.
	MadeAt, StartedAt time.Time
	// Node is the name of the node that wrote the backup, if it is known.
	Node string
	// Automatic is as in [Options].
	Automatic bool
	Files     int
	Bytes     int64

	fs     vfs.FS
	bucket Bucket // nil if the backup is in fs
	list   *list
	// named is set if the backup was asked for by its own name, and not as the newest one.
	named bool
	// unreadable says why a newer backup was passed over, if one was.
	unreadable error
	// archived is set by shelf.inspect if some of the files are in an archive.
	archived bool
}

func newBackup(fsys vfs.FS, bucket Bucket, dir string, l *list) *Backup {
	return &Backup{
		Dir: dir, MadeAt: l.MadeAt, StartedAt: cmp.Or(l.StartedAt, l.MadeAt), Node: l.Node, Files: len(l.entries), Bytes: l.bytes(),
		Automatic: l.Automatic, fs: fsys, bucket: bucket, list: l,
	}
}

// errTorn returns the error for a manifest that is not whole.
func errTorn(path string) error {
	return fmt.Errorf("%w: %s has no valid footer: the backup was only partly copied, or was modified", ErrDamaged, path)
}

// Find returns the backup in dir or, if dir is not itself a backup, the newest backup inside dir.
// A nil fsys means the operating system's file system. Find fails with ErrNone, ErrNewer or
// ErrDamaged. With ErrDamaged, Find may also return the damaged backup, so that the caller can
// salvage the readable data.
func Find(fsys vfs.FS, dir string) (*Backup, error) {
	if fsys == nil {
		fsys = vfs.Default
	}
	l, err := readList(fsys, dir)
	switch {
	case err == nil:
		b := newBackup(fsys, nil, dir, l)
		b.named = true
		if l.whole {
			return b, nil
		}
		return b, errTorn(fsys.PathJoin(dir, listFile))
	case !errors.Is(err, ErrNone):
		return nil, err
	}
	all, err := names(fsys, dir)
	if err != nil {
		return nil, err
	}
	if len(all) > 0 {
		return newest(all, func(name string) (*Backup, error) { return Find(fsys, fsys.PathJoin(dir, name)) })
	}
	if _, err := fsys.Stat(fsys.PathJoin(dir, unfinished)); err == nil {
		return nil, fmt.Errorf("%w in %s: the only backup is incomplete; run quern backup again to resume it", ErrNone, dir)
	}
	return nil, fmt.Errorf("%w in %s", ErrNone, dir)
}

// Any returns the path of some finished backup, of whichever store, in the target that o names or in one of its
// subdirectories. It returns "" if there is none. The backup may be damaged.
func Any(ctx context.Context, o Options) (string, error) {
	if o.Bucket != nil {
		return anyIn(ctx, o.Bucket)
	}
	fsys := o.withDefaults().FS
	entries, err := fsys.List(o.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("backup: %w", err)
	}
	for _, below := range append([]string{""}, entries...) {
		dir := fsys.PathJoin(o.Dir, below)
		if all, _ := names(fsys, dir); len(all) > 0 { // an entry may be a file, or private like lost+found
			return fsys.PathJoin(dir, all[len(all)-1]), nil
		}
	}
	return "", nil
}

// anyIn implements Any for a bucket.
func anyIn(ctx context.Context, b Bucket) (found string, err error) {
	err = b.Walk(ctx, "", "", func(key string) bool {
		name, done := strings.CutSuffix(key, doneSuffix)
		if done && strings.Count(name, "/") <= 1 && IsBucketName(path.Base(name)) {
			found = urlOf(b, name)
		}
		return found == ""
	})
	if err != nil {
		return "", fmt.Errorf("backup: %w", err)
	}
	return found, nil
}

// newest opens the last of some backups. If nothing can be read of its manifest, it opens an earlier one instead,
// provided that this has a log.
func newest(names []string, open func(name string) (*Backup, error)) (*Backup, error) {
	var unreadable error
	for _, name := range slices.Backward(names) {
		b, err := open(name)
		switch {
		case b == nil && (errors.Is(err, ErrDamaged) || errors.Is(err, ErrNone)):
			unreadable = cmp.Or(unreadable, err)
		case b == nil:
			return nil, err
		case unreadable != nil && b.list.Chain == "":
			return nil, unreadable
		default:
			b.named, b.unreadable = false, unreadable
			return b, err
		}
	}
	return nil, unreadable
}

// names returns the names of the backups in dir, oldest first.
func names(fsys vfs.FS, dir string) ([]string, error) {
	all, err := fsys.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("backup: %w", err)
	}
	all = slices.DeleteFunc(all, func(name string) bool {
		_, err := time.Parse(nameForm, name)
		return err != nil
	})
	slices.Sort(all)
	return all, nil
}
