package grains_test

import (
	"context"
	"testing"

	"go.uber.org/goleak"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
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
	engines, err := grains.Engines(kinds)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Kinds, cfg.Node = engines, "n1"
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
		Method: handles.GrainWrite, Key: key, IdempotencyKey: once, Reply: &a,
		Request: &quernv1.GrainCommand{Key: key, IdempotencyKey: once, Kind: kind, Method: method, Request: []byte(request), Encoding: as},
	})
	return string(a.GetReply()), err
}

func newStore() *memory.Store { return memory.New(1) }
