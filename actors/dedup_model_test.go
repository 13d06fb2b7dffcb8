package actors_test

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/reach"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// commandOnce returns an increment with an idempotency key.
func commandOnce(key, id string) *command {
	c := commandAdd(key, 1)
	q, _ := c.request.(*quernv1.CounterServiceAddRequest)
	q.IdempotencyKey = id
	return c
}

// smallStore returns a store with one shard, on which simulated time passes quickly.
func smallStore() *faultStore {
	store := newFaultStoreOf(1)
	return store
}

// resultModel is a counter whose increments have idempotency keys.
type resultModel struct {
	value   int64
	results map[string]modelResult
}

type modelResult struct {
	value int64
	at    time.Time
}

const modelRetention = 4 * time.Second

// add returns the reply that an increment must get now.
func (m *resultModel) add(id string) int64 {
	if r, ok := m.results[id]; !ok || time.Since(r.at) >= modelRetention {
		m.value++
		m.results[id] = modelResult{m.value, time.Now()}
	}
	return m.results[id].value
}

// TestResultsAgainstAModel repeats and reuses idempotency keys, singly and in batches, while
// results expire, grains are evicted, commits and reads fail, and the shard restarts. Scans are
// slow, so that their pages are stale when they arrive.
func TestResultsAgainstAModel(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(12, 300)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runResultModel(t, seed) })
		})
	}
}

func runResultModel(t *testing.T, seed uint64) {
	t.Helper()
	random := rand.New(rand.NewPCG(seed, 0))
	pick := func(choices ...int) int { return choices[random.IntN(len(choices))] }
	store, scanTime := smallStore(), time.Duration(pick(0, 30, 200))*time.Millisecond
	store.scan = func(uint32) { time.Sleep(scanTime) }
	b := &batcher{rig: newRig(t, store, func(c *actors.Config) {
		c.ResidentLimit = pick(1, 100, 100)
		c.Dedup = actors.DedupLimits{Retention: modelRetention, Page: pick(1, 4, 0), FilterBytes: pick(1, 0)}
		c.Dedup.HeldBytes = pick(300, 0, 0)
	})}
	models := [2]resultModel{{results: map[string]modelResult{}}, {results: map[string]modelResult{}}}
	ids, faults := pick(10, 60), pick(8, 100)
	for step := range 250 {
		i, id := random.IntN(len(models)), strconv.Itoa(random.IntN(ids))
		if random.IntN(faults) == 0 {
			injectOnce(b, store, random.IntN(5))
		}
		c, batched := commandOnce(strconv.Itoa(i), id), random.IntN(2) == 0
		for attempt := 0; attempt == 0 || c.err != nil && attempt < 5; attempt++ {
			if batched {
				_ = b.run(invoke.Session{}, c)
			} else {
				b.singles(invoke.Session{}, c)
			}
		}
		if want := models[i].add(id); c.value() != want || c.err != nil {
			t.Fatalf("step %d, counter %d, key %s: got %d, %v; want %d", step, i, id, c.value(), c.err, want)
		}
		time.Sleep(time.Duration(pick(0, 10, 50, 200)) * time.Millisecond)
	}
	store.set(func(f *faultStore) { f.verdict, f.read = nil, nil })
	time.Sleep(time.Minute)
	if n := b.records(t, "0"); n != len(models) {
		t.Errorf("%d records are left after all results have expired, want only the %d states", n, len(models))
	}
	if n := b.ResultsInMemory(0); n != 0 {
		t.Errorf("%d results are left in memory", n)
	}
	b.stopInBubble(t)
}

// injectOnce makes the next commit or the next read fail, or restarts the shard.
func injectOnce(b *batcher, store *faultStore, fault int) {
	var happened atomic.Bool
	failCommit := func(status storage.Status, lands bool) {
		store.set(func(f *faultStore) {
			f.land = func(storage.Batch, storage.Status) bool { return lands }
			f.verdict = func(storage.Batch) storage.Status {
				if happened.Swap(true) {
					return storage.Done
				}
				return status
			}
		})
	}
	switch fault {
	case 0:
		failCommit(storage.Refused, false)
	case 1, 2:
		failCommit(storage.Unclear, fault == 1)
	case 3:
		b.Crash(0)
	default:
		store.set(func(f *faultStore) {
			f.read = func(uint32) error {
				if happened.Swap(true) {
					return nil
				}
				return errBroken
			}
		})
	}
}

// TestConcurrentRepeatsRunOnce sends each idempotency key from several callers at once, to a grain
// that is often evicted or restarted.
func TestConcurrentRepeatsRunOnce(t *testing.T) {
	t.Parallel()
	const callers, ids = 6, 300
	r := newRig(t, smallStore(), withResidents(1), func(c *actors.Config) { c.Dedup.Page = 16 })
	var replies [ids]atomic.Int64
	var all sync.WaitGroup
	for caller := range callers {
		all.Go(func() {
			b := &batcher{rig: r}
			for id := 0; id < ids; {
				c := commandOnce("hot", strconv.Itoa(id*7919%ids))
				if caller == 0 && id%50 == 49 && replies[id].Load() == 0 {
					r.Crash(0)
				}
				_ = b.run(invoke.Session{}, c, commandGet("other"+strconv.Itoa(id%3)))
				if failure.OutcomeOf(c.err) == failure.Unknown && c.err != nil {
					continue
				}
				replies[id].CompareAndSwap(0, c.value())
				if c.err != nil || replies[id].Load() != c.value() {
					t.Errorf("key %d: got %d, %v; another caller got %d", id, c.value(), c.err, replies[id].Load())
				}
				id++
			}
		})
	}
	all.Wait()
	if got, err := r.counter("hot").Get(t.Context()); got != ids || err != nil {
		t.Errorf("the counter is %d, %v; want %d", got, err, ids)
	}
	reach.Want(t, r.Metrics(), reach.Eviction)
}
