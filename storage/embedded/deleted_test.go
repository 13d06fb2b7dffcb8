package embedded_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/salvage"
)

// TestQuietStoreDropsDeletedData restarts a store whose journal has the deletions, and then leaves it alone.
func TestQuietStoreDropsDeletedData(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, o := t.Context(), embedded.Options{Dir: "data", FS: vfs.NewMem(), Shards: 1, GrowBytes: 4 << 10, MinFreeBytes: -1}
		s, err := embedded.Open(ctx, o)
		if err != nil {
			t.Fatal(err)
		}
		commit := func(r storage.Record) error {
			return s.Commit(ctx, []storage.Batch{{Epoch: 1, Records: []storage.Record{r}}})[0].Err
		}
		text := rand.Text()
		large := storage.Record{Key: []byte("large"), Value: append(make([]byte, 2<<20), text...)}
		_, err = s.Raise(ctx, []storage.Raise{{Epoch: 1}})
		if err := errors.Join(err, commit(large), s.Compact(ctx), commit(storage.Record{Key: large.Key, Delete: true}), s.Close(ctx)); err != nil {
			t.Fatal(err)
		}
		if s, err = embedded.Open(ctx, o); err != nil {
			t.Fatal(err)
		}
		defer s.Close(ctx)
		time.Sleep(time.Minute)
		if found, err := faultfs.Find(o.FS, o.Dir, text); len(found) > 0 || err != nil {
			t.Errorf("the deleted value is in %v: %v", found, err)
		}
	})
}

func TestSalvageObeysRangeDeletions(t *testing.T) {
	t.Parallel()
	ctx, fs := t.Context(), vfs.NewMem()
	db, err := pebble.Open("snapshot/states", &pebble.Options{FS: fs, FormatMajorVersion: pebble.FormatValueSeparation, DisableAutomaticCompactions: true})
	if err != nil {
		t.Fatal(err)
	}
	key := func(i int) []byte { return fmt.Append([]byte("s\x00\x00\x00\x00"), i) }
	for i := range 6 {
		err = errors.Join(err, db.Set(key(i), nil, nil))
	}
	if err := errors.Join(err, db.Flush(), db.DeleteRange(key(1), key(5), nil), db.Flush(), db.Set(key(3), nil, nil), db.Flush(), db.Close()); err != nil {
		t.Fatal(err)
	}
	s, err := embedded.Open(ctx, embedded.Options{Dir: "data", FS: fs, Shards: 1, MinFreeBytes: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(ctx)
	var keys []string
	source, err := salvage.OpenBackup(ctx, fs, "snapshot", s.Info(), salvage.Report{Lost: func(err error) { t.Error(err) }})
	if err != nil {
		t.Fatal(err)
	}
	_, err = source.CopyTo(ctx, s, nil)
	err = errors.Join(err, s.Scan(ctx, 0, nil, nil, func(key, _ []byte) bool {
		keys = append(keys, string(key))
		return true
	}))
	if want := []string{"0", "3", "5"}; err != nil || !slices.Equal(keys, want) {
		t.Errorf("salvaged %v, want %v: %v", keys, want, err)
	}
}
