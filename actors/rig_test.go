package actors_test

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"go.uber.org/goleak"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A rig is a runtime on a store that the test chooses. The types of package handles can call it.
type rig struct {
	*actors.Runtime
	shards uint32
	store  storage.Store
}

func (r *rig) Invoke(ctx context.Context, op *handles.Operation) error {
	shard := keyspace.Shard(op.Key, r.shards)
	epoch, err := r.Runtime.Invoke(ctx, shard, &actors.Operation{
		Kind: op.Kind(), Key: op.Key, Method: op.Method.Procedure,
		IdempotencyKey: op.IdempotencyKey, Session: op.Session, Guard: actors.GuardOf(op), Command: op.Request, Reply: op.Reply,
	})
	op.Origin = handles.Origin{Shard: shard, Epoch: epoch}
	return err
}

func (r *rig) counter(key string) handles.Counter { return handles.NewCounter(r, key) }

// withResidents limits the resident grains, and adds the metrics that count evictions.
func withResidents(limit int) func(*actors.Config) {
	return func(c *actors.Config) { c.ResidentLimit, c.Metrics = limit, metrics.NewSet() }
}

// newRig starts a runtime that serves all shards. The runtime is stopped at the end of the test.
func newRig(tb testing.TB, store storage.Store, change ...func(*actors.Config)) *rig {
	tb.Helper()
	cfg := actors.Config{Store: store, Kinds: []actors.Kind{counter.Kind{}}}
	for _, f := range change {
		f(&cfg)
	}
	rt, err := actors.New(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	if err := rt.Start(tb.Context()); err != nil {
		tb.Fatal(err)
	}
	r := &rig{rt, store.Info().Shards, store}
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		if err := rt.Stop(ctx); err != nil {
			tb.Errorf("stop: %v", err)
		}
	})
	claims := make([]actors.Claim, r.shards)
	for i := range claims {
		claims[i] = actors.Claim{Shard: uint32(i), Epoch: 1}
	}
	if err := rt.Activate(tb.Context(), claims); err != nil {
		tb.Fatal(err)
	}
	return r
}

func newMemory() storage.Store { return memory.New(64) }

func (r *rig) shardOf(key string) uint32 { return keyspace.Shard(key, r.shards) }

func (r *rig) epoch(key string) uint64 {
	epoch, _ := r.Epoch(r.shardOf(key))
	return epoch
}

// Waiting returns how many calls wait in the key's shard.
func (r *rig) Waiting(key string) int { return r.WaitingAt(r.shardOf(key)) }

// Queued returns how many calls are queued in the mailbox of the key's shard.
func (r *rig) Queued(key string) int { return r.QueuedAt(r.shardOf(key)) }

var errBroken = faultstore.ErrInjected

// faultStore is a durable store whose faults can be changed together.
type faultStore struct {
	*faultstore.Store

	began   chan struct{} // receives a value when a commit starts
	commits atomic.Int64

	mu sync.Mutex
	faults
}

type faults struct {
	hold    chan struct{}                            // commits block until this channel is closed
	verdict func(storage.Batch) storage.Status       // nil means Done
	land    func(storage.Batch, storage.Status) bool // reports whether a batch that is not Done is written anyway
	read    func(shard uint32) error
	scan    func(shard uint32) // called after each scan
}

func newFaultStore() *faultStore { return newFaultStoreOf(64) }

func newFaultStoreOf(shards uint32) *faultStore {
	f := &faultStore{Store: faultstore.Durable(shards), began: make(chan struct{}, math.MaxInt32)}
	f.OnCommit(f.commit)
	f.OnRead(func(call faultstore.Read) error {
		if read := f.current().read; read != nil && !call.OfBlocks() {
			if err := read(call.Shard); err != nil {
				return err
			}
		}
		return call.Do()
	})
	f.OnScan(func(call faultstore.Scan) error {
		err := call.Do()
		if scan := f.current().scan; scan != nil {
			scan(call.Shard)
		}
		return err
	})
	return f
}

func (f *faultStore) set(change func(*faultStore)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(f)
}

func (f *faultStore) current() faults {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.faults
}

func (f *faultStore) commit(call faultstore.Commit) []storage.Verdict {
	now := f.current()
	f.commits.Add(1)
	f.began <- struct{}{} // signal last, so that later changes apply to the next commit
	if now.hold != nil {
		<-now.hold // ignores the context, like a disk that hangs
	}
	if now.verdict == nil {
		return call.Do()
	}
	return call.Decide(func(b storage.Batch) (storage.Status, bool) {
		status := now.verdict(b)
		return status, status == storage.Done || (now.land != nil && now.land(b, status))
	})
}

func failRaise(faultstore.Raise) ([]storage.Raised, error) { return nil, errBroken }

// startClocksAhead makes the shards' clocks start ahead of the wall clock.
func startClocksAhead(store *faultstore.Store, by time.Duration) {
	store.OnRaise(func(call faultstore.Raise) ([]storage.Raised, error) {
		raised, err := call.Do()
		for i := range raised {
			raised[i].Time = time.Now().Add(by).UnixMilli()
		}
		return raised, err
	})
}
