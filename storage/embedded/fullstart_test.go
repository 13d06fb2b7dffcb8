package embedded

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
)

// TestStartAfterBallastIsSpent fills the disk once more after the running store has deleted its ballast.
func TestStartAfterBallastIsSpent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const size = 2 << 20
		ctx, disk := t.Context(), faultfs.NewSmallDisk(size)
		o := Options{Dir: "/data", FS: disk, Shards: 1, TailBytes: size / 64, GrowBytes: 4 << 10, CacheBytes: 1 << 20}
		s, err := Open(ctx, o)
		if err != nil {
			t.Fatal(err)
		}
		_, err = s.Raise(ctx, []storage.Raise{{Epoch: 1}})
		record := storage.Record{Key: []byte("key"), Value: make([]byte, 20_000)}
		verdicts := s.Commit(ctx, []storage.Batch{{Epoch: 1, Records: []storage.Record{record}}})
		disk.Fill()
		s.space.DropBallast()
		disk.Fill()
		if err := errors.Join(err, verdicts[0].Err, s.Close(ctx)); err != nil {
			t.Fatal(err)
		}

		s, err = Open(ctx, o)
		if err != nil {
			t.Fatal(err)
		}
		found := 0
		err = s.Read(ctx, 0, [][]byte{record.Key}, func(_ int, value []byte) { found = len(value) })
		if err := errors.Join(err, s.Close(ctx)); err != nil || found != len(record.Value) {
			t.Errorf("the value has %d bytes, want %d: %v", found, len(record.Value), err)
		}
	})
}
