package backup_test

import (
	"errors"
	"io"
	"io/fs"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/embedded/backup"
)

// unlockable is a file system on which locks fail.
type unlockable struct {
	vfs.FS

	err error
}

func (u unlockable) Lock(string) (io.Closer, error) { return nil, u.err }

// TestLockErrors checks that a directory that another process has locked is not mistaken for one that
// cannot be written, nor the other way round.
func TestLockErrors(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.put(1, 0, 10, 0)
	refused := func(fsys vfs.FS, busy bool, says string) {
		t.Helper()
		_, _, err := backup.Write(t.Context(), r.store, backup.Options{Dir: "/backups", FS: fsys, Node: "n2"})
		if err == nil || errors.Is(err, backup.ErrBusy) != busy || !strings.HasSuffix(err.Error(), says) {
			t.Errorf("got %v, want %q", err, says)
		}
	}
	refused(unlockable{r.fs, syscall.EACCES}, true, "another process is writing a backup to /backups")
	refused(unlockable{r.fs, &fs.PathError{Op: "open", Path: "LOCK", Err: syscall.EACCES}}, false, "/backups is not writable: open LOCK: permission denied")
	refused(unlockable{r.fs, syscall.ENOLCK}, false, "lock /backups: "+syscall.ENOLCK.Error())

	var met bool
	meet := func(op, path string) error {
		if op == "rename" && !strings.HasPrefix(path, "/backups/unfinished") { // the last step of a backup
			met = true
			refused(r.fs, true, "the unfinished backup there is from node n1")
		}
		return nil
	}
	r.fs.fail.Store(&meet)
	if _, _, err := backup.Write(t.Context(), r.store, backup.Options{Dir: "/backups", FS: r.fs, Node: "n1"}); err != nil || !met {
		t.Errorf("the backup that holds the lock returned %v; the other one was tried: %t", err, met)
	}
}
