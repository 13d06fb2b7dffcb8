package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"github.com/quern-io/quern/storage/internal/files"
)

// TestLockOfAnEndingProcess checks that Lock waits for an exiting process. Under load, the kernel
// may release a killed node's lock only after the next node has started.
func TestLockOfAnEndingProcess(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	former, err := os.Create(filepath.Join(dir, lockFile))
	if err != nil {
		t.Fatal(err)
	}
	defer former.Close()
	// An open file description lock blocks this process just as another process's lock would.
	held := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(former.Fd(), unix.F_OFD_SETLK, &held); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		if _, err := Lock(vfs.Default, dir); !errors.Is(err, ErrLocked) {
			t.Errorf("beside a process that stays: %v", err)
		}
		locked := make(chan error, 1)
		go func() {
			lock, err := Lock(vfs.Default, dir)
			if err == nil {
				err = lock.Close()
			}
			locked <- err
		}()
		synctest.Wait()
		if err := errors.Join(former.Close(), <-locked); err != nil {
			t.Errorf("beside one that ends: %v", err)
		}
	})
}

func TestLockSurvivesAReadOfItsFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	lock, err := Lock(vfs.Default, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	path := filepath.Join(dir, lockFile)
	if _, err := os.ReadFile(path); err != nil {
		t.Fatal(err)
	}
	if _, err := vfs.Default.Lock(path); !errors.Is(err, unix.EAGAIN) {
		t.Errorf("the lock of release 0.6.0: got %v, want the kernel's refusal", err)
	}
}

func TestLockOfAnEarlierRelease(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, lockFile)
	earlier, err := vfs.Default.Lock(path)
	if err != nil {
		t.Fatal(err)
	}
	defer earlier.Close()
	// Lock would retry, and its first attempt ends a POSIX lock of the same process.
	if _, err := files.Lock(vfs.Default, path); !errors.Is(err, unix.EAGAIN) {
		t.Errorf("got %v, want the kernel's refusal", err)
	}
}
