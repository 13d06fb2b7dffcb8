package grains_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

// newShardedRig is like newRigWith, but serves all shards of the store.
func newShardedRig(t *testing.T, cfg actors.Config, kinds ...*grains.Kind) *rig {
	t.Helper()
	r := newRigWith(t, cfg, kinds...)
	for shard := uint32(1); shard < cfg.Store.Info().Shards; shard++ {
		if err := r.rt.Activate(t.Context(), []actors.Claim{{Shard: shard, Epoch: 1}}); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// keyIn returns a key that begins with a prefix, and belongs to one of two shards.
func keyIn(shard uint32, prefix string) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint(prefix, i); keyspace.Shard(key, 2) == shard {
			return key
		}
	}
}

// slowStore returns a durable store of two shards whose commits take some time.
func slowStore() *faultstore.Store {
	store := faultstore.Durable(2)
	store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
		time.Sleep(time.Millisecond)
		return call.Do()
	})
	return store
}

// limitedStore is a store that states a limit on the size of a batch.
type limitedStore struct{ *faultstore.Store }

const batchLimit = 512 << 10

func (s limitedStore) Info() storage.Info {
	info := s.Store.Info()
	info.MaxBatchBytes = batchLimit
	return info
}

// TestTurnThatIsTooLargeFailsAlone sends more and more messages in one turn, until that turn fails. No commit may
// exceed the store's limit before that, and the largest one must have used most of it.
func TestTurnThatIsTooLargeFailsAlone(t *testing.T) {
	t.Parallel()
	task := grains.OnTask(errand, func(*grains.TaskTurn, string) (string, error) { return "", nil },
		func(*int, *grains.Turn, grains.Result[string, string]) error { return nil })
	long, near, far := strings.Repeat("k", 100), keyIn(0, "to"), keyIn(1, "to")
	for name, send := range map[string]func(t *grains.Turn, i int){
		"other shard": func(t *grains.Turn, _ int) { act.Send(t, far, "") },
		"same shard":  func(t *grains.Turn, _ int) { act.Send(t, near, "") },
		"new grains":  func(t *grains.Turn, i int) { act.Send(t, fmt.Sprint("{", near, "}", long, i), "") },
		"reminders": func(t *grains.Turn, i int) {
			act.Send(t, far, "", grains.After(time.Hour), grains.Named(fmt.Sprint(i)))
		},
		"tasks": func(t *grains.Turn, _ int) { errand.Start(t, "") },
		"schedules": func(t *grains.Turn, i int) {
			act.Send(t, t.Key(), "", grains.Every(time.Hour), grains.Named(fmt.Sprint(i)))
		},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			var count, largest atomic.Int64
			store := faultstore.Durable(2)
			store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
				size := 0
				for _, r := range b.Records {
					size += len(r.Key) + len(r.Value) + storage.RecordOverhead
					if bytes.HasPrefix(r.Key, []byte("x\xff")) { // a parcel, whose messages might not compress, or need their own records
						unpacked, _ := s2.DecodedLen(r.Value)
						size += unpacked*4/3 - len(r.Value)
					}
				}
				largest.Store(max(largest.Load(), int64(size)))
				return storage.Done, true
			})
			s := &stepper{steps: steps{"flood": func(t *grains.Turn) error {
				for i := range int(count.Load()) {
					send(t, i)
				}
				return nil
			}}}
			r := newShardedRig(t, actors.Config{Store: limitedStore{store}}, s.kind(task))
			r.pause() // or the recipients would take the messages before they are stored
			var err error
			for count.Store(1001); err == nil && largest.Load() <= batchLimit; count.Add(count.Load() / 5) {
				_, err = act.Call(t.Context(), r, keyIn(0, fmt.Sprint("sender", count.Load(), "-")), "flood")
				bubble.Pass(time.Second)
			}
			if !errors.Is(err, failure.Limit) || !strings.Contains(err.Error(), fmt.Sprint("limit ", batchLimit)) {
				t.Errorf("the last turn has ended with %v", err)
			}
			if n := largest.Load(); n > batchLimit || n < batchLimit*8/10 {
				t.Errorf("the largest commit had %d bytes", n)
			}
		})
	}
}
