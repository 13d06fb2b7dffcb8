package backup_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
)

func TestDamagedTableIsNotBackedUp(t *testing.T) {
	t.Parallel()
	for name, target := range map[string]*bucket{"directory": nil, "bucket": {objects: objects{}}} {
		s := newToy(t, vfs.NewMem(), "/data")
		s.mustTurn(t, s.options(target), 1)
		s.rewrite(t, 1)
		f, err := s.fs.OpenReadWrite("/data/"+s.tables[1], vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		_, err = f.WriteAt([]byte("rot"), 4)
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
		_, _, err = backup.Write(t.Context(), s, s.options(target))
		if !errors.Is(err, embedded.ErrCorrupt) || !strings.Contains(err.Error(), s.tables[1]) {
			t.Errorf("backup to a %s: got %v, want an error that names the damaged table", name, err)
		}
	}
}
