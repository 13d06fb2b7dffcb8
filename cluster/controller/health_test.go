package controller_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
)

var errPlanted = errors.New("planted")

// fault returns one of the node's planted errors, and plant sets one.
func (n *node) fault(field *error) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return *field
}

func (n *node) plant(field *error, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	*field = err
}

// well implements Config.Well.
func (p peers) well(ctx context.Context, m cluster.Member) bool {
	other, err := p.to(ctx, m)
	return err == nil && other.controller.View().Sick == nil
}

// ownStore is a node's connection to its store.
type ownStore struct {
	*rows

	n *node
}

func (s ownStore) Raise(ctx context.Context, requests []controller.EpochRaise) ([]controller.EpochRaised, error) {
	if err := s.n.fault(&s.n.raiseErr); err != nil {
		return nil, err
	}
	return s.rows.Raise(ctx, requests)
}

// readOnly is an authority that refuses to write locks and the placement while node.writeErr is set.
type readOnly struct {
	cluster.Authority

	n *node
}

func (a readOnly) Acquire(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	if err := a.n.fault(&a.n.writeErr); err != nil {
		return slices.Repeat([]cluster.Result{{Verdict: cluster.Refused}}, len(locks)), err
	}
	return a.Authority.Acquire(ctx, s, locks)
}

func (a readOnly) Release(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	if err := a.n.fault(&a.n.writeErr); err != nil {
		return slices.Repeat([]cluster.Result{{Verdict: cluster.Refused}}, len(locks)), err
	}
	return a.Authority.Release(ctx, s, locks)
}

func (a readOnly) PutPlacement(ctx context.Context, s cluster.Session, index uint64, value []byte) (uint64, error) {
	if err := a.n.fault(&a.n.writeErr); err != nil {
		return 0, err
	}
	return a.Authority.PutPlacement(ctx, s, index, value)
}

func (a readOnly) Lead(ctx context.Context, s cluster.Session) (bool, error) {
	if err := a.n.fault(&a.n.writeErr); err != nil {
		return false, err
	}
	return a.Authority.Lead(ctx, s)
}

// withTrio runs a test on three settled nodes, of which the first writes the placement.
func withTrio(t *testing.T, test func(w *testCluster, a, b, c *node)) {
	t.Helper()
	bubble(t, 1, 16, true, func(w *testCluster) {
		w.lookEvery = 50 * time.Millisecond
		a := w.start("a")
		w.settle(10*time.Second, a)
		b, c := w.start("b"), w.start("c")
		w.settle(10*time.Second, a, b, c)
		w.run(10 * time.Second)
		w.gap()
		test(w, a, b, c)
	})
}

// stays checks that the given nodes serve all shards throughout the given time.
func (w *testCluster) stays(d time.Duration, nodes ...*node) {
	w.Helper()
	for end := w.clock() + d; w.clock() < end; w.run(500 * time.Millisecond) {
		w.settle(-1, nodes...)
	}
}

// TestSickNode checks that a sick node hands over its shards without an outage, that it returns when it
// is well, and that it waits longer after each relapse.
func TestSickNode(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		for _, probation := range []time.Duration{0, 15 * time.Second, 30 * time.Second} {
			a.plant(&a.sick, errPlanted)
			w.settle(8*time.Second, b, c)
			w.stays(3*time.Second, b, c)
			if v := a.controller.View(); !v.Aside || !errors.Is(v.Sick, errPlanted) || v.Self.State != cluster.Joining {
				t.Errorf("its view is %+v", v)
			}
			a.plant(&a.sick, nil)
			w.stays(probation-time.Second, b, c)
			w.settle(4*time.Second, a, b, c)
		}
		if gap := w.gap(); gap > 500*time.Millisecond {
			t.Errorf("a shard had no answer for %v", gap)
		}
		if v := a.controller.View(); v.Aside || v.Sick != nil {
			t.Errorf("afterwards, its view is %+v", v)
		}
	})
}

// TestBadLink checks that a node with a bad link gives up its shards quickly, although it reaches no other node.
func TestBadLink(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		a.failDials(errCutOff)
		b.failDials(errCutOff)
		c.plant(&c.sick, controller.ErrBadLink)
		w.settle(5*time.Second, a, b)
	})
}

// lostRenewals is an authority that one node's renewals of leases do not reach, as if they were too large.
type lostRenewals struct {
	cluster.Authority

	of *atomic.Pointer[node]
}

func (a lostRenewals) CheckHeld(ctx context.Context, s cluster.Session, shards []uint32) ([]cluster.Result, error) {
	if n := a.of.Load(); n != nil && a.Authority == cluster.Authority(n.client) {
		return slices.Repeat([]cluster.Result{{Verdict: cluster.Unknown}}, len(shards)), cluster.ErrUnreachable
	}
	return a.Authority.CheckHeld(ctx, s, shards)
}

// TestBadLinkWithoutLeases checks that a node with a bad link frees the shards that it cannot hand over.
func TestBadLinkWithoutLeases(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 8, true, func(w *testCluster) {
		var victim atomic.Pointer[node]
		w.confirms = true
		w.authority = func(a cluster.Authority) cluster.Authority { return lostRenewals{a, &victim} }
		nodes := w.startMonitored()
		victim.Store(nodes[2])
		w.run(5 * time.Second)
		nodes[2].plant(&nodes[2].sick, controller.ErrBadLink)
		w.settle(5*time.Second, nodes[:2]...)
	})
}

// TestFlappingNode checks that a node that keeps dropping out gets its shards back only the first time, and after its probation.
func TestFlappingNode(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		for i := range 4 {
			c.client.Stall()
			w.run(6 * time.Second)
			c.client.Resume()
			if i == 0 {
				w.settle(6*time.Second, a, b, c)
			} else {
				w.stays(10*time.Second, a, b)
			}
		}
		w.settle(10*time.Second, a, b, c)
	})
}

// TestProbationEndsWithAnotherLoss checks that a node on probation returns as soon as another one drops out.
func TestProbationEndsWithAnotherLoss(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		for range 2 {
			c.client.Stall()
			w.run(6 * time.Second)
			c.client.Resume()
			w.run(5 * time.Second)
		}
		w.settle(-1, a, b)
		b.kill()
		w.settle(7*time.Second, a, c)
	})
}

// TestAllNodesSick checks that a problem moves no shard if all nodes have it, even if they notice its
// beginning and its end at different times.
func TestAllNodesSick(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		for _, err := range []error{errPlanted, nil} {
			for _, n := range []*node{a, b, c} {
				n.plant(&n.sick, err)
				w.stays(1500*time.Millisecond, a, b, c)
			}
			w.stays(15*time.Second, a, b, c)
		}
	})
}

// TestRecalledNodeHasNoRelapse checks that a node gets no probation for the returns that were forced on it while it was sick.
func TestRecalledNodeHasNoRelapse(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		b.kill()
		c.plant(&c.sick, controller.ErrBadLink)
		for range 3 {
			w.settle(20*time.Second, a)
			a.kill()
			w.settle(20*time.Second, c)
			a = w.start("a")
		}
		w.settle(20*time.Second, a)
		c.plant(&c.sick, nil)
		w.settle(5*time.Second, a, c)
	})
}

// TestRecalledNodeWaitsBeforeItStepsAside lets a second node appear as soon as one with a bad link has had to return. Without
// a wait, nodes that all have bad links would step aside and return in a tight loop.
func TestRecalledNodeWaitsBeforeItStepsAside(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		b.kill()
		c.plant(&c.sick, controller.ErrBadLink)
		w.settle(20*time.Second, a)
		a.kill()
		for end := w.clock() + 20*time.Second; c.controller.View().Aside && w.clock() < end; {
			w.run(50 * time.Millisecond)
		}
		a = w.start("a")
		w.run(3 * time.Second)
		if c.controller.View().Aside {
			t.Error("the node has stepped aside again at once")
		}
		w.settle(20*time.Second, a)
	})
}

// TestSickNodeIsNeeded checks that a sick node serves shards while no other node accepts them.
func TestSickNodeIsNeeded(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		c.plant(&c.sick, errPlanted)
		w.settle(8*time.Second, a, b)
		a.kill()
		b.kill()
		w.settle(15*time.Second, c)
		w.stays(15*time.Second, c)
		a = w.start("a")
		w.settle(15*time.Second, a)
	})
}

// TestSickNodeCannotDrain checks that a sick node gives up shards whose drains never finish.
func TestSickNodeCannotDrain(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		c.shards.mu.Lock()
		c.shards.drains = time.Hour
		c.shards.mu.Unlock()
		c.plant(&c.sick, errPlanted)
		w.settle(15*time.Second, a, b)
	})
}

// TestCannotAcquire checks that a node steps aside if it cannot acquire the shards of a failed node, and
// that it gets no shard until it can acquire shards again.
func TestCannotAcquire(t *testing.T) {
	t.Parallel()
	raises := func(n *node) *error { return &n.raiseErr }
	writes := func(n *node) *error { return &n.writeErr }
	for name, test := range map[string]struct {
		field func(*node) *error
		err   error
		leads bool
	}{
		"the store fails":            {raises, errPlanted, false},
		"Consul denies writes":       {writes, cluster.ErrDenied, false},
		"Consul denies the leader's": {writes, cluster.ErrDenied, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withTrio(t, func(w *testCluster, well, sick, lost *node) {
				if test.leads {
					well, sick = sick, well
				}
				sick.plant(test.field(sick), test.err)
				if test.leads { // it cannot assign the other node's shards to itself
					w.consul.DeleteLock(clusterName, sick.anyShard())
				}
				lost.kill()
				w.settle(30*time.Second, well)
				w.stays(30*time.Second, well)
				if v := sick.controller.View(); !v.Aside || !errors.Is(v.Sick, test.err) {
					t.Errorf("its view is %+v", v)
				}
				sick.plant(test.field(sick), nil)
				w.settle(5*time.Second, well, sick)
			})
		})
	}
}

// TestSickNodeKeepsItsStates checks that a node that cannot release its locks keeps the only copy of its states.
func TestSickNodeKeepsItsStates(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, false, func(w *testCluster) {
		w.lookEvery = 50 * time.Millisecond
		a := w.start("a")
		w.settle(10*time.Second, a)
		b := w.start("b")
		w.settle(10*time.Second, a, b)
		b.plant(&b.writeErr, cluster.ErrDenied)
		b.plant(&b.sick, errPlanted)
		w.stays(20*time.Second, a, b)
	})
}

// anyShard returns a shard that the node serves.
func (n *node) anyShard() uint32 {
	v := n.controller.View()
	return uint32(slices.IndexFunc(v.Shards, func(r controller.Route) bool { return r.Member == n.member.Incarnation }))
}
