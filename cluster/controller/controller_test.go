package controller_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// bubble runs a test on its own cluster, in a synctest bubble.
func bubble(t *testing.T, seed uint64, shards uint32, shared bool, test func(w *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t, seed, shards, shared)
		defer w.end()
		test(w)
	})
}

// TestOneToFive starts five nodes one after the other, and then makes them leave.
func TestOneToFive(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		var nodes []*node
		for _, name := range []string{"a", "b", "c", "d", "e"} {
			nodes = append(nodes, w.start(name))
			w.settle(5*time.Second, nodes...)
		}
		w.gap()
		for len(nodes) > 1 {
			began := w.clock()
			if err := nodes[0].controller.Leave(w.Context()); err != nil {
				w.Fatal(err)
			}
			took := w.clock() - began
			nodes = nodes[1:]
			w.settle(5*time.Second, nodes...)
			if gap := w.gap(); gap > time.Second || took > time.Second {
				w.Errorf("a leave took %v, with a gap of %v", took, gap)
			}
		}
	})
}

// TestIdle checks that each of three idle nodes with 256 shards sends at most 10 requests per
// second to the authority.
func TestIdle(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 256, true, func(w *testCluster) {
		nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
		w.settle(10*time.Second, nodes...)
		pass(15 * time.Second) // let the watches with short waits finish
		const seconds = 20
		before := w.consul.Requests()
		pass(seconds * time.Second)
		each := float64(w.consul.Requests()-before) / seconds / 3
		t.Logf("an idle node asks %.2f times a second", each)
		// Renewing 86 leases takes two transactions, twice per second. The health check is renewed
		// every 0.67 s, and the session every 5 s. Each of the two watches returns every 10 s.
		if each > 6.2 {
			t.Errorf("an idle node asks %.2f times a second", each)
		}
		// If even one lock stays free because no node can acquire that lock, the watches keep
		// using short waits and so send more requests.
		w.consul.Restore(w.consul.Snapshot())
		nodes[0].setSkew(time.Hour)
		nodes[1].setSkew(time.Hour)
		nodes[2].setSkew(time.Hour)
		pass(15 * time.Second)
		w.consul.DeleteLock(clusterName, 7)
		pass(15 * time.Second)
		before = w.consul.Requests()
		pass(seconds * time.Second)
		each = float64(w.consul.Requests()-before) / seconds / 3
		t.Logf("with a shard that nobody takes it asks %.2f times a second", each)
		if w.unserved() != 1 || each > 10 {
			t.Errorf("with %d shards that nobody takes it asks %.2f times a second", w.unserved(), each)
		}
	})
}

// TestSkew checks that a node with too much clock skew reports the skew, keeps its shards, gets no
// new shards, and recovers once its clock is corrected.
func TestSkew(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a := w.start("a")
		w.settle(5*time.Second, a)
		b := w.boot("b")
		b.setSkew(-6 * time.Second)
		if err := b.controller.Start(w.Context()); err != nil {
			t.Fatal(err)
		}
		w.run(10 * time.Second)
		if v := b.controller.View(); !v.Skewed || v.Self.State != cluster.Joining || v.Skew != -6*time.Second {
			t.Errorf("its view is %+v", v)
		}
		w.settle(0, a)
		b.setSkew(time.Second)
		w.settle(10*time.Second, a, b)
		b.setSkew(time.Minute)
		w.run(15 * time.Second)
		if v := b.controller.View(); !v.Skewed || v.Self.State != cluster.Cordoned {
			t.Errorf("its view is %+v", v)
		}
		w.settle(0, a, b)
		// The node with the skewed clock does not reacquire shards that it loses.
		w.consul.EndSession(w.session(b))
		w.run(10 * time.Second)
		if n := b.count(); n != 0 {
			t.Errorf("it serves %d shards", n)
		}
		w.settle(10*time.Second, a)
		b.setSkew(0)
		w.settle(10*time.Second, a, b)
	})
}

// TestSkewOfACordonedNode checks that a node gives up the shards that it cannot acquire, even if an
// operator has told it to keep its shards.
func TestSkewOfACordonedNode(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a, b := w.start("a"), w.start("b")
		w.settle(10*time.Second, a, b)
		if err := b.client.PutOrder(w.Context(), "b", cluster.Order{Cordoned: true}); err != nil {
			t.Fatal(err)
		}
		b.setSkew(10 * time.Second)
		w.run(15 * time.Second)
		w.settle(0, a, b)
		w.consul.EndSession(w.session(b))
		w.settle(20*time.Second, a)
		b.setSkew(0)
		w.run(5 * time.Second)
		if state := b.controller.View().Self.State; state != cluster.Cordoned {
			t.Errorf("the node is %s", state)
		}
	})
}

// TestNames checks that a second process with the same name waits for the first process to
// disappear, and is rejected if the first process keeps running. If several processes start at the
// same time, exactly one gets the name.
func TestNames(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a := w.start("a")
		w.settle(5*time.Second, a)
		began := w.clock()
		err := w.boot("a").controller.Start(w.Context())
		if took := w.clock() - began; !errors.Is(err, controller.ErrNameTaken) || took < 4*time.Second || took > 5*time.Second {
			t.Errorf("a second one: %v after %v", err, took)
		}
		w.settle(0, a)
		errs := make(chan error, 3)
		for range 3 {
			n := w.boot("b")
			go func() { errs <- n.controller.Start(w.Context()) }()
		}
		refused := 0
		for range 3 {
			if err := <-errs; errors.Is(err, controller.ErrNameTaken) {
				refused++
			} else if err != nil {
				t.Error(err)
			}
		}
		if refused != 2 {
			t.Errorf("%d of three are refused", refused)
		}
	})
}

// TestAddresses checks that a node cannot advertise another node's address, until that other node
// has disappeared, whatever names the two nodes have.
func TestAddresses(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a := w.start("a")
		w.settle(5*time.Second, a)
		began := w.clock()
		err := w.bootAt("b", a.member.Addr).controller.Start(w.Context())
		if took := w.clock() - began; !errors.Is(err, controller.ErrAddrTaken) || took < 4*time.Second || took > 5*time.Second {
			t.Errorf("another name: %v after %v", err, took)
		} else if text := err.Error(); !strings.Contains(text, a.member.Name+", ") || !strings.Contains(text, a.member.Addr) {
			t.Errorf("it does not say who has it: %v", err)
		}
		w.settle(0, a)
		errs := make(chan error, 2)
		for _, name := range []string{"c", "d"} {
			n := w.bootAt(name, "c:1")
			go func() { errs <- n.controller.Start(w.Context()) }()
		}
		if one, two := <-errs, <-errs; errors.Is(one, controller.ErrAddrTaken) == errors.Is(two, controller.ErrAddrTaken) {
			t.Errorf("of two that come together: %v, %v", one, two)
		}
		a.kill()
		began = w.clock()
		e := w.bootAt("e", a.member.Addr)
		if err := e.controller.Start(w.Context()); err != nil || w.clock() > began+3*time.Second {
			t.Errorf("after the other was killed: %v after %v", err, w.clock()-began)
		}
	})
}

// TestCollidingJoins checks that one of two nodes that join with the same address at the same moment
// succeeds, however similar their incarnations are.
func TestCollidingJoins(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		w.settle(5*time.Second, w.start("a"))
		w.alike = true
		errs := make(chan error, 2)
		for _, name := range []string{"b", "c"} {
			n := w.bootAt(name, "b:1")
			go func() { errs <- n.controller.Start(w.Context()) }()
		}
		if one, two := <-errs, <-errs; one != nil || !errors.Is(two, controller.ErrAddrTaken) {
			t.Errorf("the starts returned %v and %v", one, two)
		}
	})
}

// TestStart checks that Start waits for an unavailable authority, returns when its context is
// done, and rejects an incompatible cluster record.
func TestStart(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		w.consul.Stop()
		n := w.boot("a")
		ctx, cancel := context.WithTimeout(w.Context(), 7*time.Second)
		defer cancel()
		if err := n.controller.Start(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("without an authority: %v", err)
		}
		n = w.boot("a")
		time.AfterFunc(20*time.Second, w.consul.Start)
		if err := n.controller.Start(w.Context()); err != nil || w.clock() < 20*time.Second {
			t.Errorf("when it comes: %v at %v", err, w.clock())
		}
		w.shards = 64
		if err := w.boot("b").controller.Start(w.Context()); !errors.Is(err, cluster.ErrRecord) {
			t.Errorf("with another number of shards: %v", err)
		}
		w.shards = 32
		n.client.Deny()
		pass(5 * time.Second)
		n.client.Heal()
		w.settle(10*time.Second, n)
		// Stop a controller that was never started, and then stop it again.
		idle := w.boot("c")
		if err := errors.Join(idle.controller.Leave(w.Context()), idle.controller.Close(w.Context())); err != nil {
			t.Error(err)
		}
		if err := idle.controller.Start(w.Context()); !errors.Is(err, controller.ErrClosed) {
			t.Errorf("after its end: %v", err)
		}
		if err := n.controller.Start(w.Context()); err == nil {
			t.Error("it starts twice")
		}
	})
}

// TestOtherRecord checks that a node owns no shards under an incompatible cluster record and
// reports why, and that the node resumes when the old record is back.
func TestOtherRecord(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		n := w.start("a")
		w.settle(5*time.Second, n)
		right := w.consul.Snapshot()
		w.consul.Empty()
		other := w.consul.Connect(clusterName, 0)
		if _, err := other.Establish(w.Context(), cluster.Record{Shards: 32, LockDelay: 3 * time.Second}); err != nil {
			t.Fatal(err)
		}
		w.run(5 * time.Second)
		if v := n.controller.View(); !errors.Is(v.Err, cluster.ErrRecord) || n.count() != 0 {
			t.Errorf("it serves %d shards: %v", n.count(), v.Err)
		}
		w.consul.Restore(right)
		w.settle(30*time.Second, n)
		if v := n.controller.View(); v.Err != nil {
			t.Error(v.Err)
		}
	})
}

// TestHigherProtocol checks that the cluster record has the highest protocol version that all
// members support. Nodes that do not support that version cannot join. Raising the version does
// not disturb the running nodes.
func TestHigherProtocol(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		protocol := func() uint32 { return w.recordNow().Protocol }
		old := []*node{w.start("a"), w.start("b")}
		w.settle(10*time.Second, old...)
		w.protocol = 2
		c := w.start("c")
		w.run(10 * time.Second)
		if got := protocol(); got != 1 {
			t.Fatalf("beside older nodes the protocol is %d", got)
		}
		for _, n := range old {
			if err := n.controller.Leave(w.Context()); err != nil {
				t.Error(err)
			}
		}
		w.run(time.Second)
		for end := w.clock() + 30*time.Second; protocol() != 2 && w.clock() < end; {
			w.run(100 * time.Millisecond)
		}
		d := w.start("d")
		w.settle(10*time.Second, c, d)
		if got := c.controller.View().Record.Protocol; protocol() != 2 || got != 2 {
			t.Errorf("among newer nodes the protocol is %d, as one sees it %d", protocol(), got)
		}
		w.protocol = 1
		if err := w.boot("a").controller.Start(w.Context()); !errors.Is(err, cluster.ErrRecord) || !strings.Contains(err.Error(), "start it with --access") {
			t.Errorf("an older node: %v", err)
		}
	})
}

// recordNow reads the cluster record.
func (w *testCluster) recordNow() cluster.Record {
	w.Helper()
	r, err := w.consul.Connect(clusterName, 0).Establish(w.Context(), cluster.Record{})
	if err != nil {
		w.Fatal(err)
	}
	return r
}

// TestLeaveThatCannot lets the context of Leave expire during the handover. Leave must release the
// remaining shards and return an error. Another node must then serve those shards.
func TestLeaveThatCannot(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a, b := w.start("a"), w.start("b")
		w.settle(5*time.Second, a, b)
		a.shards.mu.Lock()
		a.shards.drains = time.Minute
		a.shards.mu.Unlock()
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		began := w.clock()
		err := a.controller.Leave(ctx)
		if took := w.clock() - began; !errors.Is(err, controller.ErrNotHandedOver) || took > 1500*time.Millisecond {
			t.Errorf("after %v: %v", took, err)
		}
		w.settle(5*time.Second, b)
		// The last node has nobody to hand its shards to.
		if err := b.controller.Leave(w.Context()); err != nil {
			t.Error(err)
		}
	})
}

// TestClose checks that a closed controller no longer serves any shard.
func TestClose(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a := w.start("a")
		w.settle(5*time.Second, a)
		if err := a.controller.Close(w.Context()); err != nil || a.count() != 0 {
			t.Errorf("it answers for %d shards: %v", a.count(), err)
		}
	})
}
