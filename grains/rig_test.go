package grains_test

import (
	"context"
	"sync/atomic"
	"testing"

	"go.uber.org/goleak"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/reach"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A rig runs kinds on a store with one shard.
type rig struct {
	t  *testing.T
	rt *actors.Runtime
}

func newRig(t *testing.T, store storage.Store, kinds ...*grains.Kind) *rig {
	t.Helper()
	return newRigWith(t, actors.Config{Store: store}, kinds...)
}

func newRigWith(t *testing.T, cfg actors.Config, kinds ...*grains.Kind) *rig {
	t.Helper()
	engines, err := hidden.Of[grains.Kind]().Engines(kinds)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Kinds, cfg.Node = append(engines, cfg.Kinds...), "n1"
	rt, err := actors.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := rt.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	r := &rig{t, rt}
	t.Cleanup(r.stop)
	if err := rt.Activate(t.Context(), []actors.Claim{{Shard: 0, Epoch: 1}}); err != nil {
		t.Fatal(err)
	}
	return r
}

// stop stops the runtime after writing all states to the store.
func (r *rig) stop() {
	r.t.Helper()
	if err := r.rt.Stop(context.WithoutCancel(r.t.Context())); err != nil {
		r.t.Errorf("stop: %v", err)
	}
}

// Invoke implements handles.Invoker.
func (r *rig) Invoke(ctx context.Context, op *handles.Operation) error {
	if in, ok := op.Request.(*quernv1.GrainServicePollRequest); ok {
		out, _ := op.Reply.(*quernv1.GrainServicePollResponse)
		_, err := r.rt.Poll(ctx, 0, nil, in, out)
		return err
	}
	_, err := r.rt.Invoke(ctx, 0, &actors.Operation{
		Kind: op.Kind(), Key: op.Key, Method: op.Method.Procedure, ReadOnly: !op.Method.Write,
		IdempotencyKey: op.IdempotencyKey, KeptFor: op.KeptFor, Command: op.Request, Reply: op.Reply,
	})
	return err
}

// raw calls a method with an encoded request, as a client in another language does.
func (r *rig) raw(kind, method, key, once string, as quernv1.Encoding, request string) (string, error) {
	var a quernv1.GrainReply
	err := r.Invoke(r.t.Context(), &handles.Operation{
		Method: invoke.GrainWrite, Key: key, IdempotencyKey: once, Reply: &a,
		Request: &quernv1.GrainCommand{Key: key, IdempotencyKey: once, Kind: kind, Method: method, Request: []byte(request), Encoding: as},
	})
	return string(a.GetReply()), err
}

// mustRefuse returns a hook that refuses commits. The test fails if it gets none.
func mustRefuse(t *testing.T) func(faultstore.Commit) []storage.Verdict {
	t.Helper()
	refused := reach.Mark(t, "a refused commit")
	return func(c faultstore.Commit) []storage.Verdict {
		refused()
		return faultstore.Refuse(c)
	}
}

func newStore() *memory.Store { return memory.New(1) }

// durableStore returns a store with one shard, for whose commits the runtime waits.
func durableStore() *faultstore.Store { return faultstore.Durable(1) }

// ruledStore returns a durable store that gives each batch the next status, and writes it if that is Done.
func ruledStore(next func() storage.Status) *faultstore.Store {
	store := durableStore()
	store.OnBatch(func(storage.Batch) (storage.Status, bool) {
		status := next()
		return status, status == storage.Done
	})
	return store
}

// failReads makes the store's next read fail whenever the returned flag is set. That read clears the flag.
func failReads(store *faultstore.Store) *atomic.Bool {
	fails := new(atomic.Bool)
	store.OnRead(func(read faultstore.Read) error {
		if !read.OfBlocks() && fails.Swap(false) {
			return errBroken
		}
		return read.Do()
	})
	return fails
}
