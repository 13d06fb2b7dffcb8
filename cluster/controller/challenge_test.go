package controller_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/sys/wake"
)

// AwaitDisconnect implements controller.Network.
func (p peers) AwaitDisconnect(ctx context.Context, addr string) {
	other := p.n.w.listener(addr)
	for other != nil && other == p.n.w.listener(addr) && other.fault(&other.dialErr) == nil {
		if !wake.After(20*time.Millisecond, ctx.Done()) {
			return
		}
	}
}

// Refuses implements controller.Network.
func (p peers) Refuses(_ context.Context, addr string) bool {
	other := p.n.w.listener(addr)
	return other == nil || errors.Is(other.fault(&other.dialErr), syscall.ECONNREFUSED)
}

// listener returns the running process that has an address, or nil.
func (w *testCluster) listener(addr string) *node {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		if alive, _ := n.reachable(); alive && n.member.Addr == addr {
			return n
		}
	}
	return nil
}

// errCutOff is an error of dials that makes a node a suspect.
var errCutOff = errors.New("cut off")

// suspects implements controller.Config.Suspects.
func (n *node) suspects() []cluster.Member {
	return slices.DeleteFunc(n.controller.View().Nodes(), func(m cluster.Member) bool {
		other := n.w.listener(m.Addr)
		return other == nil || other == n || !errors.Is(other.fault(&other.dialErr), errCutOff)
	})
}

func (n *node) failDials(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dialErr = err
}

// countedEnds counts the sessions that nodes end for other nodes.
type countedEnds struct {
	cluster.Authority

	ends *atomic.Int32
}

func (a countedEnds) EndSession(ctx context.Context, s cluster.Session) error {
	a.ends.Add(1)
	return a.Authority.EndSession(ctx, s)
}

// startMonitored starts three nodes that monitor each other. The first one is the leader.
func (w *testCluster) startMonitored() []*node {
	w.monitors = true
	w.lookEvery = 20 * time.Millisecond
	nodes := []*node{w.start("a")}
	w.run(100 * time.Millisecond)
	nodes = append(nodes, w.start("b"), w.start("c"))
	w.settle(10*time.Second, nodes...)
	w.run(5 * time.Second)
	w.gap()
	return nodes
}

func TestTakeoverFromExitedProcess(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		victim          int
		large, restarts bool
	}{
		"leader":        {},
		"other node":    {victim: 1},
		"large cluster": {victim: 1, large: true},
		"restart":       {victim: 1, restarts: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, 1, 8, true, func(w *testCluster) {
				w.confirms, w.large = true, tc.large
				victim := w.startMonitored()[tc.victim]
				victim.kill()
				if tc.restarts {
					w.run(100 * time.Millisecond)
					w.start(victim.member.Name)
				}
				w.run(5 * time.Second)
				if gap := w.gap(); gap < cluster.DefaultLockDelay || gap > 2400*time.Millisecond {
					w.Errorf("the pause is %v, want the lock-delay plus at most 400 ms", gap)
				}
			})
		})
	}
}

// TestRunningNodeKeepsItsShards makes a node look like an exited one for a second, which is too short
// for its health check to fail.
func TestRunningNodeKeepsItsShards(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		dialErr error
		// A silent node cannot reach the authority.
		silent, large, leasesOnly bool
		latency                   time.Duration
		losesSession              bool
	}{
		"firewall":                    {dialErr: syscall.ECONNREFUSED},
		"firewall in a large cluster": {dialErr: syscall.ECONNREFUSED, large: true},
		"firewall and slow authority": {dialErr: syscall.ECONNREFUSED, latency: 150 * time.Millisecond},
		"proxy that resets":           {dialErr: syscall.ECONNRESET, silent: true},
		"store without a witness":     {dialErr: syscall.ECONNREFUSED, silent: true, leasesOnly: true},
		"sidecar that restarts":       {dialErr: syscall.ECONNREFUSED, silent: true, losesSession: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, 1, 8, true, func(w *testCluster) {
				var ends atomic.Int32
				w.authority = func(a cluster.Authority) cluster.Authority { return countedEnds{a, &ends} }
				w.confirms = !tc.leasesOnly
				w.large = tc.large
				w.consul.Latency += tc.latency
				nodes := w.startMonitored()
				owners := w.owners()
				for _, n := range nodes[:2] {
					n.failDials(tc.dialErr)
					if tc.silent {
						n.client.Stall()
					}
					w.run(time.Second)
					n.failDials(nil)
					n.client.Resume()
					w.run(8 * time.Second)
				}
				if lost := ends.Load() > 0; lost != tc.losesSession {
					w.Errorf("a session was ended: %t, want %t", lost, tc.losesSession)
				}
				if gap, now := w.gap(), w.owners(); gap > 0 || !maps.Equal(now, owners) {
					w.Errorf("the pause is %v and the owners are %v, want no pause and %v", gap, now, owners)
				}
			})
		})
	}
}

// TestSuspect checks that a node that its peers cannot reach soon loses its shards if it cannot reach the authority's
// servers either, although its health check keeps passing.
func TestSuspect(t *testing.T) {
	t.Parallel()
	for victim, name := range []string{"leader", "other node"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, 1, 8, true, func(w *testCluster) {
				w.confirms = true
				w.checkTTL = time.Hour
				nodes := w.startMonitored()
				n := nodes[victim]
				n.failDials(errCutOff)
				w.stays(10*time.Second, nodes...)
				n.client.Stall()
				w.run(8 * time.Second)
				if v := nodes[2].controller.View(); slices.ContainsFunc(v.Shards, func(r controller.Route) bool { return r.Member == n.member.Incarnation }) {
					w.Errorf("the node still owns shards: %v", v.Owned())
				}
				n.failDials(nil)
				n.client.Resume()
				w.settle(15*time.Second, nodes...)
			})
		})
	}
}
