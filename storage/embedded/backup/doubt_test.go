package backup_test

import (
	"context"
	"errors"
	"maps"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/embedded/backup"
)

// TestOwnerBehindDamagedManifest checks that a directory still belongs to its store if the manifest of the
// newest backup cannot be read.
func TestOwnerBehindDamagedManifest(t *testing.T) {
	t.Parallel()
	fsys := vfs.NewMem()
	owner := newToy(t, fsys, "/owner")
	other := newToy(t, fsys, "/other")
	other.id = 2
	owner.mustTurn(t, owner.options(nil), 0)
	newest, _, err := backup.Write(t.Context(), owner, owner.options(nil))
	if err != nil {
		t.Fatal(err)
	}
	if err := fsys.Remove(newest.Dir + "/BACKUP"); err != nil {
		t.Fatal(err)
	}
	if _, err := other.turn(t.Context(), other.options(nil), 0); !errors.Is(err, backup.ErrOther) {
		t.Errorf("another store: %v", err)
	}
	owner.mustTurn(t, owner.options(nil), 0)
}

// forgetful is a bucket whose listings of manifests are empty, as if a proxy had replied with a page of its own.
type forgetful struct{ *bucket }

func (b forgetful) List(ctx context.Context, dir string, recursive bool) (map[string]int64, error) {
	if dir == "" {
		return map[string]int64{}, nil
	}
	return b.bucket.List(ctx, dir, recursive)
}

// TestPruneWithoutManifests checks that an empty listing does not make all files look unused.
func TestPruneWithoutManifests(t *testing.T) {
	t.Parallel()
	b := &bucket{objects: objects{}}
	s := newToy(t, vfs.NewMem(), "/data")
	o := s.options(b)
	s.mustTurn(t, o, 1)
	before := maps.Clone(b.objects)
	o.Bucket = forgetful{b}
	_, err := backup.Prune(t.Context(), s.Info(), o, 1)
	if err == nil || len(b.objects) != len(before) {
		t.Errorf("%d of %d objects are left: %v", len(b.objects), len(before), err)
	}
}
