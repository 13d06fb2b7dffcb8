package actors_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// keysApart returns n keys that belong to different shards.
func (r *rig) keysApart(n int) (keys []string) {
	for i := 0; len(keys) < n; i++ {
		if key := "{" + strconv.Itoa(i) + "}"; r.shardOf(key) == uint32(len(keys)) {
			keys = append(keys, key)
		}
	}
	return keys
}

// storedIn returns the state of a grain that the store has in the given shard, or "".
func (r *rig) storedIn(t *testing.T, shard uint32, kind, key string) (state string) {
	t.Helper()
	err := r.store.Read(t.Context(), shard, [][]byte{actors.StateKey(kind, key)}, func(_ int, value []byte) { state = string(value) })
	if err != nil {
		t.Fatal(err)
	}
	return state
}

// TestShardsOfOneCommitFailAlone puts shards with different fates into one group. Each must get its
// own verdict and write only its own records, and a busy shard must delay no other.
func TestShardsOfOneCommitFailAlone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shards := []struct {
			delta                  int64
			status                 storage.Status
			busyAtStart, busyAtEnd bool
			want                   failure.Reason
			stored                 string
		}{
			{delta: 1, stored: "1"}, // its commit blocks until the others have changes
			{delta: 2, stored: "2"},
			{delta: deltaSpoils, want: failure.HandlerFailed},
			{delta: 3, busyAtStart: true, stored: "3"},
			{delta: deltaBreaks, want: failure.OutcomeUnknown},
			{delta: 4, status: storage.Refused, want: failure.Overloaded},
			{delta: 5, status: storage.Refused, busyAtEnd: true, want: failure.Overloaded},
			{delta: 6, status: storage.Unclear, want: failure.OutcomeUnknown},
			{delta: 7, status: storage.Fenced, want: failure.NotOwner},
			{delta: 8, busyAtEnd: true, stored: "8"},
			{delta: 9, stored: "9"},
		}
		store, next := faultstore.Durable(16), make(chan struct{})
		b := &batcher{rig: newRig(t, store, withRogue)}
		store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
			<-next
			return call.Decide(func(b storage.Batch) (storage.Status, bool) {
				return shards[b.Shard].status, shards[b.Shard].status == storage.Done
			})
		})
		keys, free := b.keysApart(len(shards)), make(chan struct{})
		var answers []<-chan answer
		for i, s := range shards {
			answers = append(answers, begin(func() (int64, error) { return 0, b.single(handles.Session{}, commandRogue(keys[i], s.delta)) }))
			synctest.Wait()
			if s.busyAtStart {
				go b.Block(uint32(i), free)
			}
		}
		synctest.Wait()
		next <- struct{}{}
		synctest.Wait()
		for i, s := range shards {
			if s.busyAtEnd {
				go b.Block(uint32(i), free)
			}
			if i > 0 && s.stored != "" {
				unanswered(t, keys[i], answers[i])
			}
		}
		synctest.Wait()
		close(next)
		synctest.Wait()
		for i, s := range shards {
			if answered := len(answers[i]) > 0; answered == (s.busyAtStart || s.busyAtEnd) {
				t.Errorf("shard %d: answered is %t", i, answered)
			}
		}
		close(free)
		for i, s := range shards {
			got := <-answers[i]
			var stored string
			for _, key := range keys {
				stored += b.storedIn(t, uint32(i), "rogue", key)
			}
			if reasonOf(got.err) != s.want || stored != s.stored {
				t.Errorf("shard %d: got %v and stored %q, want %v and %q", i, got.err, stored, s.want, s.stored)
			}
		}
	})
}

// TestCommitsToMemoryArePaced checks when the writes of a batch reach a store that is not durable.
func TestCommitsToMemoryArePaced(t *testing.T) {
	t.Parallel()
	const interval, shards = 50 * time.Millisecond, 64
	for name, row := range map[string]struct {
		puts, bytes int // in each shard
		event       bool
		intervals   int
	}{
		"few changes":          {puts: 1, bytes: 1 << 10, intervals: 1},
		"more changes":         {puts: 1, bytes: 10 << 10, intervals: 3},
		"the longest wait":     {puts: 2, bytes: 50 << 10, intervals: 20},
		"something else waits": {puts: 1, bytes: 10 << 10, event: true, intervals: 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := &batcher{rig: newRig(t, newMemory(), withMap, actors.SweepSeldom)}
			keys, value := b.keysApart(shards), strings.Repeat("x", row.bytes)
			put := func(value string) {
				var all []*command
				for i, key := range slices.Repeat(keys, row.puts) {
					all = append(all, commandPut(key+strconv.Itoa(i/shards), value))
				}
				if err := b.run(handles.Session{}, all...); err != nil {
					t.Fatal(err)
				}
			}
			put("loads the grains")
			time.Sleep(10 * interval)
			if _, err := add(b.rig, keys[1])(); err != nil { // its commit starts an interval
				t.Fatal(err)
			}
			synctest.Wait()
			put(value)
			if row.event {
				b.Barrier(0)
			}
			intervals := 0
			for ; intervals < 100 && len(b.storedIn(t, 0, handles.MapPut.Kind, keys[0]+"0")) < row.bytes; intervals++ {
				time.Sleep(interval)
				synctest.Wait()
			}
			if intervals != row.intervals {
				t.Errorf("%s: stored after %d intervals, want %d", name, intervals, row.intervals)
			}
		})
	}
}
