package embedded_test

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

// TestFloodSlowsDown offers five times as much as the disk can flush. A checkpoint takes at least two seconds.
func TestFloodSlowsDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const tail, size = 128 << 10, 4 << 10
		ctx, fs := t.Context(), faultfs.Narrow(vfs.NewMem(), tail/2)
		s, err := embedded.Open(ctx, embedded.Options{Dir: "data", FS: fs, Shards: 1, TailBytes: tail, GrowBytes: tail, MinFreeBytes: -1})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(ctx)
		if _, err := s.Raise(ctx, []storage.Raise{{Epoch: 1}}); err != nil {
			t.Fatal(err)
		}
		noise, value := rand.NewChaCha8([32]byte{}), make([]byte, size)
		var slowest time.Duration
		var backlog int64
		for range 20 * tail / size {
			time.Sleep(12 * time.Millisecond)
			_, _ = noise.Read(value)
			began := time.Now()
			if v := s.Commit(ctx, []storage.Batch{{Epoch: 1, Records: []storage.Record{{Key: value[:8], Value: value}}}})[0]; v.Err != nil {
				t.Fatal(v.Err)
			}
			slowest, backlog = max(slowest, time.Since(began)), max(backlog, s.Backlog())
		}
		if slowest > 1500*time.Millisecond || backlog == 0 || s.Throttled() < 0.5 {
			t.Errorf("the slowest commit took %v, with a backlog of %d bytes and a throttled share of %v", slowest, backlog, s.Throttled())
		}
	})
}
