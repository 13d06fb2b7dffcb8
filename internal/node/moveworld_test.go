package node_test

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/grains/lock"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// moveWorld is a cluster of real runtimes and controllers in a synctest bubble. One of the
// cluster's nodes crashes at a chosen step of a shard move.
type moveWorld struct {
	*testing.T

	began  time.Time
	consul *clustertest.FakeConsul
	rows   *memory.Store // the contents of the shared store; nil if each node has its own store

	mu     sync.Mutex // guards the fields below
	nodes  []*moveNode
	step   string    // the victim crashes the first time that this step is reached
	victim *moveNode // nil if no node crashes
	rand   *rand.Rand
}

const moveShards = 8

func newMoveWorld(t *testing.T) *moveWorld {
	t.Helper()
	w := &moveWorld{T: t, began: time.Now(), consul: clustertest.New(), rows: memory.New(moveShards), rand: rand.New(rand.NewPCG(1, 2))}
	w.consul.Latency = time.Millisecond
	return w
}

func (w *moveWorld) clock() time.Duration { return time.Since(w.began) }

func (w *moveWorld) n(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rand.IntN(n)
}

// crashAt schedules a node to crash at the given step. If the previously scheduled step was never
// reached, crashAt returns that step.
func (w *moveWorld) crashAt(step string, victim *moveNode) (last string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	last = w.step
	w.step, w.victim = step, victim
	return last
}

// reached crashes the victim node if the given step is the one that crashAt scheduled.
func (w *moveWorld) reached(step string) {
	w.mu.Lock()
	victim := w.victim
	if w.step != step {
		victim = nil
	}
	if victim != nil {
		w.step = ""
	}
	w.mu.Unlock()
	if victim != nil {
		victim.crash()
	}
}

// moveNode is one node of a moveWorld. A moveNode connects the components that take part in a
// move.
type moveNode struct {
	controller.Shards
	*clustertest.Client

	w          *moveWorld
	rows       *memory.Store
	member     cluster.Member
	runtime    *actors.Runtime
	controller *controller.Controller
	raises     controller.Store
	receive    func(*quernv1.PeerServiceCopyRequest) error
	frozen     atomic.Pointer[chan struct{}] // closed when the node resumes; see freeze
	life       context.Context
	crash      context.CancelFunc
}

// start starts a node and waits until the node has joined the cluster.
func (w *moveWorld) start(name string) *moveNode {
	w.Helper()
	n := &moveNode{w: w, rows: w.rows, Client: w.consul.Connect("c", 0), member: cluster.Member{
		Name: name, Incarnation: cluster.NewIncarnation(), Addr: name + ":1", Protocol: 1,
	}}
	var die context.CancelFunc
	n.life, die = context.WithCancel(context.Background())
	n.crash = func() { die(); n.Cut() }
	log := slog.New(slog.DiscardHandler)
	if testing.Verbose() {
		log = slog.New(slog.NewTextHandler(w.Output(), nil)).With(slog.String("node", name))
	}
	shared := n.rows != nil
	var witness storage.Witness
	if shared {
		witness = n.connect(shared)
	} else {
		n.rows = memory.New(moveShards)
	}
	var err error
	n.runtime, err = actors.New(actors.Config{
		Store: n.connect(shared), Witness: witness, Kinds: []actors.Kind{counter.Kind{}, lock.Kind{}}, Leased: true, Clock: n.clock, Incarnation: n.member.Incarnation,
		OnEpoch:  func(shard uint32, epoch uint64) { n.controller.EpochBumped(shard, epoch) },
		OnFenced: func(shard uint32, epoch, known uint64) { n.controller.Fenced(shard, epoch, known) },
		Logger:   log,
	})
	if err != nil {
		w.Fatal(err)
	}
	n.raises, n.Shards = node.OfRuntime(n.runtime)
	var copies controller.Copies
	if !shared {
		n.raises, copies, n.receive = node.OfMemory(n.runtime, n.rows, movePeers{n}.copy)
	}
	n.controller, err = controller.New(controller.Config{
		Authority: moveAuthority{n.Client, w}, Member: n.member, Record: cluster.Record{Shards: moveShards, Protocol: 1},
		Store: moveRaises{n}, Shards: moveSteps{n}, Peers: movePeers{n}, Copies: copies, Shared: shared, Witness: shared, Clock: n.clock, Logger: log,
	})
	if err != nil {
		w.Fatal(err)
	}
	w.mu.Lock()
	w.nodes = append(w.nodes, n)
	w.mu.Unlock()
	if err := n.runtime.Start(w.Context()); err != nil {
		w.Fatal(err)
	}
	if err := n.controller.Start(w.Context()); err != nil {
		w.Fatal(err)
	}
	return n
}

// running blocks while the node is frozen.
func (n *moveNode) running() {
	for frozen := n.frozen.Load(); frozen != nil; frozen = n.frozen.Load() {
		<-*frozen
	}
}

// clock returns the node's CLOCK_BOOTTIME.
func (n *moveNode) clock() time.Duration {
	n.running()
	return n.w.clock()
}

// end stops all nodes, including crashed ones.
func (w *moveWorld) end() {
	for _, n := range w.nodes {
		_ = n.controller.Close(w.Context())
		n.crash() // do not wait for a graceful shutdown
		_ = n.runtime.Stop(w.Context())
	}
	time.Sleep(10 * time.Second)
}

// connect returns the node's connection to the store. Requests that the node makes after it has
// crashed have no effect.
func (n *moveNode) connect(durable bool) faultstore.Witness {
	store := faultstore.Witness{Store: faultstore.WrapAs(n.rows, durable)}
	store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		if !n.pass() {
			return c.Fail(storage.Unclear)
		}
		return c.Do()
	})
	store.OnRaise(func(r faultstore.Raise) ([]storage.Raised, error) {
		if !n.pass() {
			return nil, errCrashed
		}
		return r.Do()
	})
	store.OnConfirm(func(c faultstore.Confirm) []storage.Verdict {
		if !n.pass() {
			return c.Fail(storage.Refused)
		}
		return c.Do()
	})
	return store
}

var errCrashed = errors.New("the node has crashed")

// pass simulates the latency of a request, and reports whether the node is still alive.
func (n *moveNode) pass() bool {
	time.Sleep(time.Millisecond)
	n.running()
	return n.life.Err() == nil
}

// moveAuthority, moveRaises, moveSteps and movePeers tell the moveWorld which step of a move has
// been reached.
type moveAuthority struct {
	*clustertest.Client

	w *moveWorld
}

func (a moveAuthority) Acquire(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	a.w.reached("before the acquisition")
	return a.Client.Acquire(ctx, s, locks)
}

func (a moveAuthority) Release(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	a.w.reached("before the release")
	results, err := a.Client.Release(ctx, s, locks)
	a.w.reached("after the release")
	return results, err
}

type moveRaises struct{ *moveNode }

func (s moveRaises) Raise(ctx context.Context, requests []controller.EpochRaise) ([]controller.EpochRaised, error) {
	s.w.reached("before the raise")
	raised, err := s.raises.Raise(ctx, requests)
	s.w.reached("after the raise")
	return raised, err
}

func (s moveRaises) Written(shard uint32) uint64 { return s.raises.Written(shard) }

func (s moveRaises) Empty(shard uint32) { s.raises.Empty(shard) }

type moveSteps struct{ *moveNode }

func (s moveSteps) Serve(of controller.Serving) {
	s.Shards.Serve(of)
	s.w.reached("before the first answer")
}

func (s moveSteps) Drain(ctx context.Context, shard uint32, epoch uint64) error {
	s.w.reached("before the drain")
	err := s.Shards.Drain(ctx, shard, epoch)
	s.w.reached("after the first drain")
	return err
}

func (s moveSteps) Confirm(shard uint32, epoch uint64)          { s.Shards.Confirm(shard, epoch) }
func (s moveSteps) Extend(shards []uint32, until time.Duration) { s.Shards.Extend(shards, until) }
func (s moveSteps) Stop(shard uint32, epoch uint64)             { s.Shards.Stop(shard, epoch) }
func (s moveSteps) EndTasks() bool                              { return s.Shards.EndTasks() }
func (s moveSteps) Resume(shard uint32, epoch uint64)           { s.Shards.Resume(shard, epoch) }

type movePeers struct{ *moveNode }

// to returns the moveNode of a cluster member, or an error if that node is unreachable.
func (p movePeers) to(ctx context.Context, m cluster.Member) (*moveNode, error) {
	p.w.mu.Lock()
	nodes := slices.Clone(p.w.nodes)
	p.w.mu.Unlock()
	for _, n := range nodes {
		switch {
		case n.member.Incarnation != m.Incarnation || n.life.Err() != nil || p.life.Err() != nil:
		case n.frozen.Load() != nil:
			<-ctx.Done()
			return nil, ctx.Err()
		default:
			return n, nil
		}
	}
	return nil, errCrashed
}

func (p movePeers) Offer(ctx context.Context, to cluster.Member, from cluster.Incarnation, offers []controller.Offer) error {
	p.w.reached("before the offer")
	p.pass()
	n, err := p.to(ctx, to)
	if err == nil {
		err = n.controller.Offered(from, offers)
	}
	p.w.reached("after the offer")
	return err
}

// copy sends one part of a shard copy.
func (p movePeers) copy(ctx context.Context, to cluster.Member, in *quernv1.PeerServiceCopyRequest) error {
	step := "in a copy"
	if in.Time != nil {
		step = "before the end of a copy"
	}
	p.w.reached(step)
	p.pass()
	n, err := p.to(ctx, to)
	if err != nil {
		return err
	}
	return n.receive(in)
}

func (p movePeers) Highest(ctx context.Context, of cluster.Member, asks cluster.Incarnation, shards []uint32) ([]uint64, error) {
	p.pass()
	n, err := p.to(ctx, of)
	if err != nil {
		return nil, err
	}
	return n.controller.Highest(asks, shards), nil
}

func (p movePeers) Serves(ctx context.Context, of cluster.Member) (bool, error) {
	p.pass()
	n, err := p.to(ctx, of)
	if err != nil {
		return false, err
	}
	for shard := range uint32(moveShards) {
		if _, serves := n.runtime.Epoch(shard); serves {
			return true, nil
		}
	}
	return false, nil
}

// Invoke implements handles.Invoker. It sends an operation to any live node, without retries.
func (w *moveWorld) Invoke(ctx context.Context, op *handles.Operation) error {
	w.mu.Lock()
	n := w.nodes[w.rand.IntN(len(w.nodes))]
	w.mu.Unlock()
	return n.invoke(ctx, op)
}

// invokerFunc adapts a function to handles.Invoker.
type invokerFunc func(context.Context, *handles.Operation) error

func (f invokerFunc) Invoke(ctx context.Context, op *handles.Operation) error { return f(ctx, op) }

// invoke sends an operation to this node, without retries.
func (n *moveNode) invoke(ctx context.Context, op *handles.Operation) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.life, cancel)()
	shard := keyspace.Shard(op.Key, moveShards)
	if _, serves := n.runtime.Epoch(shard); !serves || n.life.Err() != nil {
		return failure.New(failure.NotOwner, "not here")
	}
	_, err := n.runtime.Invoke(ctx, shard, &actors.Operation{
		Kind: op.Method.Kind, Key: op.Key, Method: op.Method.Procedure, IdempotencyKey: op.IdempotencyKey, Command: op.Request, Reply: op.Reply,
	})
	if n.life.Err() != nil {
		return errCrashed // the reply is lost
	}
	return err
}
