// Package testnode runs a node in the test's process, on a store that outlives the node and can be made to fail.
//
//	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
//		n.Deploy(kind)
//		n.Store.OnCommit(faultstore.Refuse)
//		_, err := add.Call(t.Context(), n, "ann", 1) // fails
//		n.Store.OnCommit(nil)
//		n.Deploy(kind) // restarts the node
//	})
//
// Unlike a world of package grainstest, the node takes the same paths as in production.
package testnode

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// A Rig runs one node after another, and stops the last one at the end of the test.
// Only the test's goroutine may start and stop them.
type Rig struct {
	*node.Node // nil while no node runs

	// Store is the first value of Env.Store.
	Store *faultstore.Store
	// Config and Env apply from the next start. If Env.Store is nil, Config selects a real store.
	Config node.Config
	Env    node.Environment
	// StopMayFail is for tests that stop a node while its store is broken.
	StopMayFail bool

	t *testing.T
}

// New returns a rig with an empty store of two shards. No node runs until [Rig.Deploy].
func New(t *testing.T) *Rig {
	t.Helper()
	return On(t, faultstore.Durable(2))
}

// On is like [New], on the given store. Several rigs can share a store.
func On(t *testing.T, store *faultstore.Store) *Rig {
	t.Helper()
	store.KeepOpen()
	r := &Rig{t: t, Store: store, Env: node.Environment{Store: store}}
	r.Config = node.Config{
		Node: "test", Store: node.StoreMemory, Shards: store.Info().Shards,
		Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError})),
	}
	t.Cleanup(r.Stop)
	return r
}

// Deploy starts a node with the given kinds, after stopping the previous one.
func (r *Rig) Deploy(kinds ...*grains.Kind) {
	r.t.Helper()
	if err := r.TryDeploy(kinds...); err != nil {
		r.t.Fatal(err)
	}
}

// TryDeploy is like [Rig.Deploy], but returns the error of a node that refuses to start.
func (r *Rig) TryDeploy(kinds ...*grains.Kind) (err error) {
	r.t.Helper()
	r.Stop()
	cfg := r.Config
	cfg.Kinds = kinds
	r.Node, err = node.OpenIn(r.t.Context(), cfg, r.Env)
	return err
}

// Stop stops the node, if one runs.
func (r *Rig) Stop() {
	r.t.Helper()
	if r.Node == nil {
		return
	}
	err := r.Close(context.WithoutCancel(r.t.Context()))
	r.Node = nil
	switch {
	case err == nil:
	case r.StopMayFail:
		r.t.Log("stopping the node:", err)
	default:
		r.t.Error("stopping the node:", err)
	}
}

// Simulated returns the environment with constants for all that a node would read about the real process. Such
// readings differ between two runs of a seed.
func Simulated(env node.Environment) node.Environment {
	env.CPUTime = func() time.Duration { return 0 }
	env.ResidentBytes = func() uint64 { return 0 }
	env.Processors = func() float64 { return 1 }
	env.ExecutableID = func() string { return "simulated" }
	return env
}
