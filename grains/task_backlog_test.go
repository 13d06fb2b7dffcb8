package grains_test

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
)

// newFaultyProvider returns a provider whose store has hooks.
func newFaultyProvider(t *testing.T, limit int) (*provider, *faultstore.Store) {
	t.Helper()
	p := newProvider(t, actors.Config{TaskLimit: limit})
	p.stop()
	store := faultstore.WrapAs(p.cfg.Store, true)
	p.cfg.Store = store
	p.open(t)
	return p, store
}

// countQueueReads counts the entries of the task queue that are scanned or looked up.
func countQueueReads(store *faultstore.Store) *atomic.Int64 {
	var n atomic.Int64
	store.OnScan(func(scan faultstore.Scan) error {
		yield := scan.Yield
		scan.Yield = func(key, value []byte) bool {
			if key[0] == 'q' {
				n.Add(1)
			}
			return yield(key, value)
		}
		return scan.Do()
	})
	store.OnRead(func(read faultstore.Read) error {
		for _, key := range read.Keys {
			if key[0] == 'q' {
				n.Add(1)
			}
		}
		return read.Do()
	})
	return &n
}

func TestStartDoesNotReadTheWholeTaskQueue(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "one shard", func(t *testing.T) {
		waiting := tier.Size(4000, 1_000_000)
		p, store := newFaultyProvider(t, 16)
		p.start("calls", waiting/100)
		p.start("receipts", 1)
		bubble.Pass(time.Second)
		read := countQueueReads(store)
		for i, crashes := range []bool{false, true, false, false} {
			read.Store(0)
			calls := p.calls.Load()
			if crashes {
				p.rt.LosePower()
			} else {
				p.stop()
				p.open(t)
			}
			bubble.Pass(5 * time.Second)
			t.Logf("start %d has read %d of %d entries", i, read.Load(), waiting)
			if read.Load() > 1000 || p.calls.Load() == calls {
				t.Errorf("start %d has read %d entries, and started %d attempts", i, read.Load(), p.calls.Load()-calls)
			}
		}
	})
}

// TestNoTaskIsLeftBehindAStart compares each stored proof with the queue, while tasks end, fail and are rolled back, and
// while the node restarts. In the end, the queue must drain.
func TestNoTaskIsLeftBehindAStart(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 3) {
		bubble.Subtest(t, fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			p, store := newFaultyProvider(t, 16)
			var refusals, proofs atomic.Int32
			store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
				if refusals.Add(-1) >= 0 {
					return faultstore.Refuse(c)
				}
				verdicts := c.Do()
				for _, r := range c.Batches[0].Records {
					if string(r.Key) == "v\x00" {
						proofs.Add(1)
						checkQueueProof(t, store.Inner(), r.Value)
					}
				}
				return verdicts
			})
			p.does(func(t *grains.TaskTurn) error {
				time.Sleep(20 * time.Millisecond)
				if t.Attempt() == 1 && p.calls.Load()%3 == 0 {
					return errors.New("down")
				}
				return nil
			})
			for round := range 30 {
				refusals.Store(0)
				for i := range 1 + random.IntN(3) {
					p.run(fmt.Sprint(round, "/", i), []string{"calls", "calls", "receipts"}[random.IntN(3)])
				}
				bubble.Pass(time.Duration(random.IntN(200)) * time.Millisecond)
				switch random.IntN(5) {
				case 0:
					p.stop()
					p.open(t)
				case 1:
					p.rt.LosePower()
				case 2:
					refusals.Store(3)
				default:
				}
				bubble.Pass(30 * time.Millisecond)
			}
			bubble.Pass(time.Minute)
			if left := p.labels(); left > 0 || proofs.Load() == 0 {
				t.Errorf("%d tasks are left after %d proofs", left, proofs.Load())
			}
		})
	}
}

// checkQueueProof checks that a proof covers all stored entries up to its last ticket. Each of them has a label.
func checkQueueProof(t *testing.T, store storage.Store, value []byte) {
	t.Helper()
	type span struct {
		Task        string
		Retry       bool
		After, Last uint64
	}
	var stored struct {
		Proof struct {
			Through uint64
			Tickets []uint64
			Spans   []span
		}
	}
	err := json.Unmarshal(value, &stored)
	proof := stored.Proof
	err = errors.Join(err, store.Scan(context.Background(), 0, []byte("p"), []byte("q"), func(key, label []byte) bool {
		ticket := binary.BigEndian.Uint64(key[1:])
		covers := func(s span) bool {
			return s.Task == string(label[1:]) && s.Retry == (label[0] == 1) && s.After < ticket && ticket <= s.Last
		}
		covered := ticket > proof.Through || slices.ContainsFunc(proof.Spans, covers) || slices.Contains(proof.Tickets, ticket)
		if !covered {
			t.Errorf("the proof lacks the ticket %d with the label %q", ticket, label)
		}
		return covered
	}))
	if err != nil {
		t.Error(err)
	}
}
