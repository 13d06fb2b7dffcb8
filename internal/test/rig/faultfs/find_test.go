package faultfs_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
)

// moving renames the file "data/old" just before it is opened.
type moving struct{ vfs.FS }

func (fs moving) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if name == "data/old" {
		if err := fs.Rename(name, "data/new"); err != nil {
			return nil, err
		}
	}
	return fs.FS.Open(name, opts...)
}

func TestFindFollowsTextThatMoves(t *testing.T) {
	t.Parallel()
	disk := vfs.NewMem()
	if err := disk.MkdirAll("data", 0o700); err != nil {
		t.Fatal(err)
	}
	f, err := disk.Create("data/old", vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Write([]byte("a secret"))
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	found, err := faultfs.Find(moving{disk}, "data", "secret")
	if err != nil || !slices.Equal(found, []string{"data/new"}) {
		t.Errorf("Find returned %q and %v, want data/new", found, err)
	}
}
