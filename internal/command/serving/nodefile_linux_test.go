package serving

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestServeStartsWithoutRoomForNodeJSON(t *testing.T) {
	clearEnv(t)
	dir := t.TempDir()
	err := errors.Join(nodeFile{PID: 1}.write(dir), os.Symlink("/dev/full", filepath.Join(dir, nodeFileTemp)))
	if err != nil {
		t.Fatal(err)
	}
	f := newFake()
	f.drain = func(context.Context) error {
		if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
			t.Errorf("the directory has %v, %v, want no outdated or unfinished file", left, err)
		}
		return nil
	}
	got := f.try(t, "--store", "memory", "--data", dir)
	if got.code != 0 || !strings.Contains(got.stderr, "no space left on device") {
		t.Errorf("%v", got)
	}
}
