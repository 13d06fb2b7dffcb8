package bench_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

// forgetful returns a store that, if forgets is set, acknowledges one commit in a hundred without
// writing it. The store calls enough after a few thousand commits.
func forgetful(forgets bool, enough func()) *faultstore.Store {
	var commits atomic.Int64
	store := faultstore.Durable(16)
	store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		verdicts := make([]storage.Verdict, len(c.Batches))
		for i, batch := range c.Batches {
			n := commits.Add(1)
			if n == 5000 {
				enough()
			}
			if forgets && n%100 == 0 {
				continue // the zero verdict is Done
			}
			verdicts[i] = c.Write(batch)[0]
		}
		return verdicts
	})
	return store
}

// shards adapts a runtime so that it can be the target of a run.
type shards struct {
	*actors.Runtime
	n uint32
}

func (s shards) Invoke(ctx context.Context, op *handles.Operation) error {
	_, err := s.Runtime.Invoke(ctx, keyspace.Shard(op.Key, s.n), &actors.Operation{
		Kind: op.Method.Kind, Key: op.Key, Method: op.Method.Procedure,
		IdempotencyKey: op.IdempotencyKey, Command: op.Request, Reply: op.Reply,
	})
	return err
}

func (s shards) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	for _, op := range ops {
		op.Err = s.Invoke(ctx, op)
	}
}

// TestAStoreThatDropsCommitsIsCaught keeps few grains in memory, so that a dropped commit shows as
// soon as the affected counter is reloaded from the store.
func TestAStoreThatDropsCommitsIsCaught(t *testing.T) {
	t.Parallel()
	forgets := true
	for _, pipeline := range []int{1, 1, 20, 20} {
		forgets = !forgets
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		store := forgetful(forgets, cancel)
		rt, err := actors.New(actors.Config{Store: store, Kinds: []actors.Kind{counter.Kind{}}, ResidentLimit: 16})
		if err != nil {
			t.Fatal(err)
		}
		if err := rt.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		var claims []actors.Claim
		for shard := range uint32(16) {
			claims = append(claims, actors.Claim{Shard: shard, Epoch: 1})
		}
		if err := rt.Activate(t.Context(), claims); err != nil {
			t.Fatal(err)
		}
		r, err := bench.Run(ctx, bench.Config{
			Target: shards{rt, 16}, Workload: "counter-add", Keys: 1000, Concurrency: 16, Duration: time.Hour, Pipeline: pipeline,
		})
		if err != nil {
			t.Fatal(err)
		}
		if r.OK() == forgets || (r.Lost > 0) != forgets {
			t.Errorf("forgetful %v: ok %v, acked %d, applied %d, lost %d", forgets, r.OK(), r.Acked, r.Applied, r.Lost)
		}
		if err := rt.Stop(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	}
}
