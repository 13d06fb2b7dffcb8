package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

// TestCompactLeavesNothing deletes keys and overwrites values, and compacts while another shard commits. The
// keys sort last, so Pebble's MANIFEST has them too. With few commits, Pebble only moves its tables.
func TestCompactLeavesNothing(t *testing.T) {
	t.Parallel()
	for _, commits := range []int{1, 300} {
		ctx, o := t.Context(), embedded.Options{Dir: "data", FS: vfs.NewMem(), Shards: 2, TailBytes: 32 << 10, GrowBytes: 4 << 10, MinFreeBytes: -1}
		s, err := embedded.Open(ctx, o)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Raise(ctx, []storage.Raise{{Shard: 0, Epoch: 1}, {Shard: 1, Epoch: 1}}); err != nil {
			t.Fatal(err)
		}
		commit := func(shard uint32, records ...storage.Record) {
			if err := s.Commit(ctx, []storage.Batch{{Shard: shard, Epoch: 1, Records: records}})[0].Err; err != nil {
				t.Error(err)
			}
		}
		find := func(text string) []string {
			found, err := faultfs.Find(o.FS, o.Dir, text)
			if err != nil {
				t.Fatal(err)
			}
			return found
		}
		for i := range commits {
			commit(1, storage.Record{Key: fmt.Append(nil, "z-secret", i)}, storage.Record{Key: fmt.Append(nil, i), Value: []byte(strings.Repeat("secret", 100))})
		}
		for i := range commits {
			commit(1, storage.Record{Key: fmt.Append(nil, "z-secret", i), Delete: true}, storage.Record{Key: fmt.Append(nil, i), Value: []byte("innocent")})
		}
		if len(find("secret")) == 0 {
			t.Errorf("%d commits: the search does not find the secret before the compaction", commits)
		}
		var ended atomic.Bool
		var writer sync.WaitGroup
		written := 0
		writer.Go(func() {
			for ; commits > 1 && !ended.Load(); written++ {
				commit(0, storage.Record{Key: fmt.Append(nil, written), Value: make([]byte, 100)})
			}
		})
		err = s.Compact(ctx)
		ended.Store(true)
		writer.Wait()
		if err != nil {
			t.Fatal(err)
		}
		if found := find("secret"); len(found) > 0 {
			t.Errorf("%d commits: the secret is still in %v", commits, found)
		}
		if len(find("innocent")) == 0 {
			t.Errorf("%d commits: the search does not find the text that was kept", commits)
		}
		if err := s.Close(ctx); err != nil {
			t.Fatal(err)
		}
		if s, err = embedded.Open(ctx, o); err != nil {
			t.Fatal(err)
		}
		left := written + commits
		count := func(_, _ []byte) bool {
			left--
			return true
		}
		if err := errors.Join(s.Scan(ctx, 0, nil, nil, count), s.Scan(ctx, 1, nil, nil, count), s.Close(ctx)); err != nil || left != 0 {
			t.Errorf("%d records are missing: %v", left, err)
		}
	}
}

// slowTables delays each opening of a table, so that Pebble's compactions take longer than its flushes.
type slowTables struct{ vfs.FS }

func (fs slowTables) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if strings.HasSuffix(name, ".sst") {
		time.Sleep(5 * time.Millisecond)
	}
	return fs.FS.Open(name, opts...)
}

// TestCompactBesideAFlood commits so fast that Pebble always has a compaction of its own to run.
func TestCompactBesideAFlood(t *testing.T) {
	t.Parallel()
	const before, patience = 50, 1000 // commits, each of which fills a tail
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s, err := embedded.Open(ctx, embedded.Options{Dir: "data", FS: slowTables{vfs.NewMem()}, Shards: 1, TailBytes: 4 << 10, GrowBytes: 4 << 10, MinFreeBytes: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(t.Context())
	if _, err := s.Raise(ctx, []storage.Raise{{Shard: 0, Epoch: 1}}); err != nil {
		t.Fatal(err)
	}
	compacted := make(chan error, 1)
	for i := 0; i < before+patience && len(compacted) == 0; i++ {
		if i == before {
			go func() { compacted <- s.Compact(ctx) }()
		}
		records := []storage.Record{{Key: []byte("key"), Value: make([]byte, 4<<10)}}
		if err := s.Commit(ctx, []storage.Batch{{Shard: 0, Epoch: 1, Records: records}})[0].Err; err != nil {
			t.Fatal(err)
		}
	}
	cancel()
	if err := <-compacted; err != nil {
		t.Errorf("the compaction has not ended within %d commits: %v", patience, err)
	}
}

// fullForCompactions has no room for Pebble's compactions until the given time.
type fullForCompactions struct {
	vfs.FS

	until time.Time
}

func (fs fullForCompactions) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == "pebble-compaction" && time.Now().Before(fs.until) {
		return nil, syscall.ENOSPC
	}
	return fs.FS.Create(name, category)
}

func TestCompactWaitsBrieflyForRoom(t *testing.T) {
	t.Parallel()
	for fullFor, succeeds := range map[time.Duration]bool{1500 * time.Millisecond: true, time.Hour: false} {
		synctest.Test(t, func(t *testing.T) {
			ctx, fs := t.Context(), fullForCompactions{vfs.NewMem(), time.Now().Add(fullFor)}
			s, err := embedded.Open(ctx, embedded.Options{Dir: "data", FS: fs, Shards: 1, GrowBytes: 4 << 10, MinFreeBytes: -1})
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = s.Close(ctx) }()
			if _, err := s.Raise(ctx, []storage.Raise{{Epoch: 1}}); err != nil {
				t.Fatal(err)
			}
			records := []storage.Record{{Key: []byte("deleted"), Delete: true}, {Key: []byte("kept")}}
			if err := s.Commit(ctx, []storage.Batch{{Epoch: 1, Records: records}})[0].Err; err != nil {
				t.Fatal(err)
			}
			if err := s.Compact(ctx); (err == nil) != succeeds {
				t.Errorf("the disk is full for %v, and Compact returns %v", fullFor, err)
			}
		})
	}
}
