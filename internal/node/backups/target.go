package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/node/s3"
	"github.com/quern-io/quern/internal/text/localpath"
	"github.com/quern-io/quern/storage/embedded/backup"
)

// Target is a place that holds backups: a directory, or a location in a bucket. The zero
// value means no target.
type Target struct {
	dir    string
	bucket s3.Location // valid if dir is empty
}

// parseTarget parses a path or an s3:// URL. If secure is true, a remote bucket must use TLS.
func parseTarget(text string, secure bool) (t Target, err error) {
	if !localpath.IsBucket(text) {
		return Target{dir: text}, localpath.Check(text)
	}
	t.bucket, err = s3.Parse(text)
	if err == nil && secure && !t.bucket.Secured() {
		err = fmt.Errorf("secure mode requires TLS to the server of %s unless it is on this machine: use an https:// endpoint", t)
	}
	return t, err
}

// OwnTarget parses a node's own target, if any. It checks that a bucket has credentials, but
// does not contact the server, because a node must start while that server is down.
func OwnTarget(text string, secure bool) (Target, error) {
	if text == "" {
		return Target{}, nil
	}
	t, err := parseTarget(text, secure)
	if err != nil {
		return t, err
	}
	if !t.inBucket() {
		t.dir, err = filepath.Abs(t.dir)
		return t, err
	}
	release, err := t.open(new(backup.Options))
	if err == nil {
		release()
	}
	return t, err
}

func (t Target) inBucket() bool { return t.bucket.Bucket != "" }

// String returns the target's path, or its URL without parameters.
func (t Target) String() string {
	if t.inBucket() {
		return t.bucket.String()
	}
	return t.dir
}

// is reports whether two targets are the same place.
func (t Target) is(other Target) bool {
	if t.inBucket() || other.inBucket() {
		return t.bucket == other.bucket
	}
	one, errA := filepath.Abs(t.dir)
	two, errB := filepath.Abs(other.dir)
	return t.dir != "" && other.dir != "" && errors.Join(errA, errB) == nil && one == two
}

// open points o at the target. The caller must call release when it has finished with o.
func (t Target) open(o *backup.Options) (release func(), err error) {
	if !t.inBucket() {
		o.Dir = t.dir
		return func() {}, nil
	}
	bucket, err := s3.Open(t.bucket, nil)
	if err != nil {
		return nil, err
	}
	o.Bucket = bucket
	return bucket.Close, nil
}

// searchTimeout limits Target.AnyBackup.
const searchTimeout = 30 * time.Second

// AnyBackup returns the path of some backup in t or in one of its subdirectories, or "" if there is none.
func (t Target) AnyBackup(ctx context.Context, fsys vfs.FS) (string, error) {
	if t == (Target{}) {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	o := backup.Options{FS: fsys}
	release, err := t.open(&o)
	if err != nil {
		return "", err
	}
	defer release()
	return backup.Any(ctx, o)
}

// below resolves the name given by a remote caller. The result is inside t, so a caller cannot make
// the node write anywhere else, or send its credentials to another server.
func (t Target) below(name string) (_ Target, err error) {
	rest, inside := strings.CutPrefix(name+"/", t.String()+"/")
	switch {
	case localpath.IsBucket(name) && (!t.inBucket() || !inside || strings.ContainsAny(rest, "?@")):
		return t, failure.New(failure.InvalidField, "the URL is outside %s, this node's backup target (--backup-dir): omit the URL, or start the node with it", t)
	case !t.inBucket():
		t.dir, err = dirBelow(t.dir, name)
		return t, err
	case localpath.IsBucket(name):
		name = rest
	case strings.HasPrefix(name, "/"):
		return t, failure.New(failure.InvalidField, "%q is outside %s, this node's backup target (--backup-dir)", name, t)
	default:
		err = localpath.Check(name)
	}
	if err == nil {
		t.bucket, err = t.bucket.Below(name)
	}
	if err != nil {
		return t, failure.Wrap(err, failure.InvalidField, "%v", err)
	}
	return t, nil
}

// dirBelow resolves the directory name given by a caller. The directory must be inside base, and
// the path from base must not contain symbolic links.
func dirBelow(base, name string) (string, error) {
	if err := cmp.Or(localpath.Check(base), localpath.Check(name)); err != nil {
		return "", failure.Wrap(err, failure.InvalidField, "%v", err)
	}
	base, err := filepath.Abs(base)
	if err != nil {
		return "", fmt.Errorf("node: --backup-dir: %w", err)
	}
	below := name
	if filepath.IsAbs(name) {
		if below, err = filepath.Rel(base, name); err != nil {
			below = ".."
		}
	}
	below = filepath.Clean(below)
	if !filepath.IsLocal(below) {
		return "", failure.New(failure.InvalidField, "%q is outside %s, this node's backup directory (--backup-dir)", name, base)
	}
	path := base
	for element := range strings.SplitSeq(below, string(filepath.Separator)) {
		path = filepath.Join(path, element)
		info, err := os.Lstat(path)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return filepath.Join(base, below), nil
		case err != nil:
			return "", failure.Wrap(err, failure.InvalidField, "%v", err)
		case path != base && !info.IsDir():
			return "", failure.New(failure.InvalidField, "%s is a symbolic link or a file: choose a directory inside %s", path, base)
		}
	}
	return path, nil
}
