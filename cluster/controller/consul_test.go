//go:build system

package controller_test

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/consul"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// agentNode is a node on a real Consul. It records which shards it serves, and until when.
type agentNode struct {
	controller *controller.Controller
	mu         sync.Mutex
	until      map[uint32]time.Duration
	began      time.Time
	// This channel is signaled when the node starts serving a shard.
	started chan struct{}
}

func (r *agentNode) clock() time.Duration { return time.Since(r.began) }

func (r *agentNode) Serve(s controller.Serving) {
	r.Extend([]uint32{s.Shard}, s.Until)
	select {
	case r.started <- struct{}{}:
	default:
	}
}

func (r *agentNode) Extend(shards []uint32, until time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, shard := range shards {
		r.until[shard] = until
	}
}

func (r *agentNode) Confirm(uint32, uint64) {}

func (r *agentNode) Stop(shard uint32, _ uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.until, shard)
}

func (r *agentNode) Drain(context.Context, uint32, uint64) error { return nil }

func (r *agentNode) EndTasks() bool { return true }

func (r *agentNode) Resume(uint32, uint64) {}

func (r *agentNode) count() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := 0
	for _, until := range r.until {
		if r.clock() < until {
			n++
		}
	}
	return n
}

// direct lets the nodes of this process call each other without a network.
type direct map[cluster.Incarnation]*agentNode

func (d direct) Offer(_ context.Context, to cluster.Member, from cluster.Incarnation, offers []controller.Offer) error {
	if d[to.Incarnation] == nil {
		return errNoPeer
	}
	return d[to.Incarnation].controller.Offered(from, offers)
}

func (d direct) Serves(context.Context, cluster.Member) (bool, error) { return false, nil }

func (d direct) Highest(_ context.Context, of cluster.Member, asks cluster.Incarnation, shards []uint32) ([]uint64, error) {
	if d[of.Incarnation] == nil {
		return nil, errNoPeer
	}
	return d[of.Incarnation].controller.Highest(asks, shards), nil
}

// instant is a shared store that responds without any delay.
type instant struct{ *rows }

func (s instant) Raise(_ context.Context, requests []controller.EpochRaise) ([]controller.EpochRaised, error) {
	return s.raise(requests), nil
}

// TestConsul runs three nodes on a real Consul, and checks that shards are taken over both from a
// node that disappears and from a node that leaves gracefully. The speed of the takeover is
// checked by the tests that use virtual time.
func TestConsul(t *testing.T) {
	t.Parallel()
	agent := testservice.Consul(t, consulproc.Options{})
	const shards = 256
	store, peers, started, began := instant{newRows()}, direct{}, make(chan struct{}, 1), time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var nodes []*agentNode
	for _, name := range []string{"a", "b", "c"} {
		a, err := consul.New(consul.Config{Cluster: "c", Address: agent.Addr()})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(a.Close)
		n := &agentNode{until: make(map[uint32]time.Duration), began: began, started: started}
		m := cluster.Member{Name: name, Incarnation: cluster.NewIncarnation(), Addr: net.JoinHostPort(name, "7411"), Protocol: 1}
		n.controller, err = controller.New(controller.Config{
			Authority: a, Member: m, Record: cluster.Record{Shards: shards}, Store: store, Shards: n,
			Peers: peers, Shared: true, Clock: n.clock,
		})
		if err != nil {
			t.Fatal(err)
		}
		peers[m.Incarnation] = n
		nodes = append(nodes, n)
	}
	var starting sync.WaitGroup
	for _, n := range nodes {
		starting.Go(func() {
			if err := n.controller.Start(ctx); err != nil {
				t.Error(err)
			}
		})
		t.Cleanup(func() { _ = n.controller.Close(context.Background()) })
	}
	starting.Wait()
	served := func(nodes ...*agentNode) time.Duration {
		t.Helper()
		began := time.Now()
		for {
			total, even := 0, true
			for _, n := range nodes {
				count := n.count()
				total += count
				even = even && count >= shards/len(nodes)
			}
			if total == shards && even {
				return time.Since(began)
			}
			select {
			case <-started:
			case <-ctx.Done():
				t.Fatalf("of %d shards %d are served", shards, total)
			}
		}
	}
	t.Logf("three at once serve after %v", served(nodes...))
	_ = nodes[0].controller.Close(ctx)
	t.Logf("without one that was gone: %v", served(nodes[1:]...))
	start := time.Now()
	if err := nodes[1].controller.Leave(ctx); err != nil {
		t.Logf("it left in haste: %v", err) // Leave has a time limit, which a busy machine may exceed
	}
	served(nodes[2])
	t.Logf("without one that left: %v", time.Since(start))
}
