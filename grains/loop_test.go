package grains_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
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

// producer is a grain in shard 0 that sends messages in a loop. Its node has so little memory that an inbox is full
// at about 3,500 messages.
type producer struct {
	*rig
	stepper

	key                      string
	sent, consumed, returned atomic.Int64
	log                      mailLog
}

const (
	producedChunk = 100
	produced      = 60 * producedChunk
)

func newProducer(t *testing.T, store storage.Store, consumer string, consume func(*grains.SlowTurn)) *producer {
	t.Helper()
	p := &producer{key: keyIn(0, "producer")}
	p.steps = steps{
		"remind": sends("reminded", grains.After(time.Second)),
		"loop": func(t *grains.Turn) error {
			for range producedChunk {
				linger.Send(t, consumer, "")
			}
			if p.sent.Add(producedChunk) < produced {
				act.Send(t, t.Key(), "loop")
			}
			return nil
		},
	}
	kind := p.kind(
		grains.OnWrite(linger, func(_ *int, t *grains.SlowTurn, _ string) (int, error) {
			consume(t)
			p.consumed.Add(1)
			return 0, nil
		}),
		grains.OnRefusal(linger, func(*int, *grains.Turn, grains.Refused[string]) error {
			p.returned.Add(1)
			return nil
		}))
	p.rig = newShardedRig(t, actors.Config{Store: store, Logger: p.log.logger(), MemoryBudget: 4 << 20}, kind)
	return p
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

func TestLoopWaitsForASlowRecipient(t *testing.T) {
	t.Parallel()
	for shard, name := range []string{"same shard", "other shard"} {
		bubble.Subtest(t, name, func(t *testing.T) {
			p := newProducer(t, slowStore(), keyIn(uint32(shard), "consumer"), func(*grains.SlowTurn) { time.Sleep(10 * time.Millisecond) })
			p.run(p.key, "remind", "loop")
			bubble.Pass(2 * time.Second)
			p.run(p.key, "call")
			if p.sent.Load() == produced || p.count("reminded") != 1 {
				t.Errorf("%d messages are sent, and %d reminders have run", p.sent.Load(), p.count("reminded"))
			}
			bubble.Pass(2 * time.Minute)
			if p.consumed.Load() != produced || p.returned.Load() != 0 || strings.Contains(p.log.String(), "WARN") {
				t.Errorf("%d messages are consumed, and %d have returned; the log is:\n%s", p.consumed.Load(), p.returned.Load(), &p.log)
			}
		})
	}
}

// TestOthersCannotStarveALoop keeps the backlog of the recipient large with messages from calls.
func TestOthersCannotStarveALoop(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		consumer := keyIn(1, "consumer")
		p := newProducer(t, store, consumer, func(*grains.SlowTurn) { time.Sleep(10 * time.Millisecond) })
		var others atomic.Int64
		p.steps["other"] = func(t *grains.Turn) error {
			for range producedChunk {
				linger.Send(t, consumer, "")
			}
			others.Add(producedChunk)
			return nil
		}
		for second := range 100 {
			for others.Load()+p.sent.Load()-p.consumed.Load() < 2000 {
				p.run(keyIn(0, "other"), "other")
			}
			if second == 0 {
				p.run(p.key, "loop")
			}
			bubble.Pass(time.Second)
		}
		if n := p.sent.Load(); n < 3*producedChunk || n > 10*producedChunk || p.returned.Load() != 0 {
			t.Errorf("the loop has sent %d messages, and %d have returned", n, p.returned.Load())
		}
	})
}

func TestHeldLoopSurvivesACrash(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		p := newProducer(t, store, keyIn(1, "consumer"), func(*grains.SlowTurn) { time.Sleep(10 * time.Millisecond) })
		p.run(p.key, "loop")
		bubble.Pass(time.Second)
		p.rt.LosePower()
		bubble.Pass(2 * time.Minute)
		if p.sent.Load() < produced || p.returned.Load() != 0 {
			t.Errorf("%d messages are sent, and %d have returned", p.sent.Load(), p.returned.Load())
		}
	})
}

func TestStuckRecipientStopsNoLoop(t *testing.T) {
	t.Parallel()
	hang := func(t *grains.SlowTurn) { <-t.Done() }
	bubble.Subtest(t, "its handler hangs", func(t *testing.T) {
		p := newProducer(t, memory.New(2), keyIn(1, "consumer"), hang)
		p.run(p.key, "loop")
		bubble.Pass(5 * time.Second)
		if p.sent.Load() != produced || p.returned.Load() == 0 {
			t.Errorf("%d messages are sent, and %d have returned", p.sent.Load(), p.returned.Load())
		}
	})
	bubble.Subtest(t, "its shard cannot commit", func(t *testing.T) {
		store := slowStore()
		p := newProducer(t, store, keyIn(1, "consumer"), hang)
		store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
			if b.Shard == 1 {
				return storage.Refused, false
			}
			return storage.Done, true
		})
		p.run(p.key, "loop")
		bubble.Pass(time.Second)
		if n := p.sent.Load(); n > 1000+producedChunk {
			t.Errorf("%d messages are in transit", n)
		}
		p.steps["send"] = func(t *grains.Turn) error {
			act.Send(t, keyIn(1, "bystander"), "")
			return nil
		}
		p.run(p.key, "send") // the loop's messages do not count against a call
		bubble.Pass(4 * time.Second)
		if n := p.sent.Load(); n != produced {
			t.Errorf("%d messages are sent", n)
		}
		store.OnBatch(nil)
	})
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
