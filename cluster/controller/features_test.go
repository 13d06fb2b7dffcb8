package controller_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
)

const feeds = "feeds"

// startWith starts a node of a release that has the given features.
func (w *testCluster) startWith(name string, features cluster.Features) *node {
	w.Helper()
	w.features, w.lookEvery = features, 20*time.Millisecond
	return w.start(name)
}

// outsider returns a client of the authority that is not a member.
func (w *testCluster) outsider() cluster.Authority { return w.consul.Connect(clusterName, 0) }

func (w *testCluster) wantRecorded(want cluster.Features) {
	w.Helper()
	t, err := w.outsider().Table(w.Context(), cluster.Watch{})
	if err != nil || t.Record == nil || t.Record.Features != want {
		w.Fatalf("the record is %+v, %v; want the features %q", t.Record, err, want)
	}
}

// use calls UseFeature for the feature "feeds" until the call succeeds, retrying as a
// client does.
func (w *testCluster) use(n *node) {
	w.Helper()
	for end := w.clock() + time.Second; ; w.run(20 * time.Millisecond) {
		err := n.controller.UseFeature(feeds)
		if err == nil {
			return
		}
		if !errors.Is(err, controller.ErrFeaturePending) || w.clock() > end {
			w.Fatalf("%s cannot use the feature: %v", n.member.Name, err)
		}
	}
}

func (w *testCluster) wantLacking(n *node, who string) {
	w.Helper()
	if !n.controller.Lacks(feeds) {
		w.Errorf("the feature is not lacking, although %s lacks it", who)
	}
	if err := n.controller.UseFeature(feeds); !errors.Is(err, controller.ErrFeatureLacking) || !strings.Contains(err.Error(), ": "+who+" ") {
		w.Fatalf("the use returned %v, want an error that names %s", err, who)
	}
}

func (w *testCluster) wantRefused(name string) {
	w.Helper()
	w.features, w.recorded = "", ""
	if err := w.boot(name).controller.Start(w.Context()); !errors.Is(err, cluster.ErrRecord) || !strings.Contains(err.Error(), feeds) {
		w.Fatalf("the start of an older release returned %v", err)
	}
}

// TestFeatureInRollingUpgrade follows a feature from the first upgraded node to its first use.
func TestFeatureInRollingUpgrade(t *testing.T) {
	t.Parallel()
	for name, confirms := range map[string]bool{"leases": false, "confirmed mode": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, 1, 16, true, func(w *testCluster) {
				w.confirms = confirms
				a, b, old := w.startWith("a", "feeds,tasks"), w.startWith("b", "feeds,tasks"), w.startWith("c", "")
				w.settle(10*time.Second, a, b, old)
				w.wantLacking(b, "c")
				w.wantLacking(old, "c")
				if b.controller.View().Supports(feeds) {
					w.Error("the feature is supported although node c lacks it")
				}
				old.kill()
				w.settle(10*time.Second, a, b)
				w.wantLacking(b, "c") // Node c still blocks the feature, because c may come back without being upgraded.

				// Neither the upgrade nor the failed calls to UseFeature record anything, so a
				// downgrade still works.
				c := w.startWith("c", feeds)
				w.settle(10*time.Second, a, b, c)
				if !b.controller.View().Supports(feeds) || b.controller.Lacks(feeds) {
					w.Error("the feature is not supported although all nodes have it")
				}
				w.wantRecorded("")
				if err := w.startWith("d", "").leave(w.Context()); err != nil {
					w.Fatal(err)
				}
				w.run(3 * time.Second)
				w.settle(10*time.Second, a, b, c)

				w.gap()
				w.use(b) // b records the feature although node a is the leader
				w.wantRecorded(feeds)
				w.run(5 * time.Second)
				if gap := w.gap(); gap > 20*time.Millisecond {
					w.Errorf("recording left a shard unserved for %v", gap)
				}
				w.wantRefused("d")
				w.consul.Stop()
				w.run(5 * time.Second)
				if err := c.controller.UseFeature(feeds); err != nil {
					w.Errorf("a recorded feature needs the authority: %v", err)
				}
			})
		})
	}
}

// TestFeatureWaitsForReplicas checks that a node that has a replica prevents a feature from being
// recorded, even if the node is not listed as a member.
func TestFeatureWaitsForReplicas(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		a := w.startWith("a", feeds)
		put := func(r cluster.Replica) {
			if err := w.outsider().PutReplica(w.Context(), "b", r); err != nil {
				w.Fatal(err)
			}
			w.run(100 * time.Millisecond)
		}
		w.settle(10*time.Second, a)
		put(cluster.Replica{ID: 2, Addr: "b:1"})
		w.wantLacking(a, "b")
		put(cluster.Replica{})
		w.use(a)
	})
}

// TestFeatureWaitsForUnlistedOwner checks that an older node that serves shards prevents a feature
// from being recorded, even if the authority has forgotten that node.
func TestFeatureWaitsForUnlistedOwner(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		w.confirms = true
		a, old := w.startWith("a", feeds), w.startWith("b", "")
		w.settle(10*time.Second, a, old)
		old.client.Cut()
		w.consul.Empty()
		for range 100 {
			w.run(100 * time.Millisecond)
			w.wantLacking(a, "b")
		}
	})
}

// TestFeatureIsNotForgotten checks that nodes record a feature again when the authority has lost
// the feature.
func TestFeatureIsNotForgotten(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"emptied", "restored", "restored while all were down"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			bubble(t, 1, 16, true, func(w *testCluster) {
				a, b := w.startWith("a", feeds), w.startWith("b", feeds)
				w.settle(10*time.Second, a, b)
				snapshot := w.consul.Snapshot()
				w.use(b)
				w.run(100 * time.Millisecond)
				b.kill() // The remaining node, a, has never used the feature.
				switch how {
				case "emptied":
					w.consul.Empty()
				case "restored":
					w.consul.Restore(snapshot)
				default:
					a.kill()
					w.consul.Restore(snapshot)
					w.recorded = feeds
					a = w.startWith("a", feeds)
				}
				for range 30 {
					w.run(100 * time.Millisecond)
					if err := a.controller.UseFeature(feeds); err != nil {
						w.Fatal(err)
					}
				}
				w.wantRecorded(feeds)
				w.wantRefused("c")
			})
		})
	}
}

// slowRecord delays writes of the cluster record until the slowRecord's channel is closed.
type slowRecord struct {
	cluster.Authority

	proceed <-chan struct{}
}

func (a slowRecord) PutRecord(ctx context.Context, s cluster.Session, r cluster.Record) error {
	<-a.proceed
	return a.Authority.PutRecord(context.WithoutCancel(ctx), s, r)
}

// TestOlderNodeJoinsWhileFeatureIsRecorded lets a node that lacks a feature join after the members
// were checked and before the cluster record is written. That node must stop serving, and the
// other nodes must take its shards.
func TestOlderNodeJoinsWhileFeatureIsRecorded(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		proceed := make(chan struct{})
		w.confirms = true
		w.authority = func(a cluster.Authority) cluster.Authority { return slowRecord{a, proceed} }
		a := w.startWith("a", feeds)
		w.settle(10*time.Second, a)
		if err := a.controller.UseFeature(feeds); !errors.Is(err, controller.ErrFeaturePending) {
			w.Error(err)
		}
		w.run(100 * time.Millisecond)
		old := w.startWith("b", "")
		w.run(time.Second)
		had := old.count()
		close(proceed)
		w.run(20 * time.Millisecond)
		w.wantRecorded(feeds)
		if err := old.controller.View().Err; had == 0 || old.count() != 0 || !errors.Is(err, cluster.ErrRecord) {
			w.Errorf("the older node served %d shards, serves %d, and has the error %v", had, old.count(), err)
		}
		w.settle(5*time.Second, a)
		w.run(5 * time.Second)
		if nodes := a.controller.View().Nodes(); len(nodes) != 1 {
			w.Errorf("the members are %+v", nodes)
		}
		if err := old.leave(w.Context()); err != nil {
			w.Error(err)
		}
	})
}

// TestLostRaceForFeatureIsNoWarning lets several nodes record the same feature at the same time.
func TestLostRaceForFeatureIsNoWarning(t *testing.T) {
	t.Parallel()
	var warnings strings.Builder // the handler's mutex guards the writes
	bubble(t, 1, 16, true, func(w *testCluster) {
		proceed := make(chan struct{})
		w.log = slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))
		w.authority = func(a cluster.Authority) cluster.Authority { return slowRecord{a, proceed} }
		nodes := []*node{w.startWith("a", feeds), w.startWith("b", feeds), w.startWith("c", feeds)}
		w.settle(10*time.Second, nodes...)
		for _, n := range nodes {
			if err := n.controller.UseFeature(feeds); !errors.Is(err, controller.ErrFeaturePending) {
				w.Error(err)
			}
		}
		w.run(100 * time.Millisecond)
		close(proceed)
		w.run(100 * time.Millisecond)
		for _, n := range nodes {
			w.use(n)
		}
	})
	if strings.Contains(warnings.String(), "adding features") {
		t.Errorf("the nodes warned about a lost race:\n%s", &warnings)
	}
}

// TestMemberWithoutFeatureGetsNoShards covers nodes of older releases, which remain members
// although they cannot read the cluster record.
func TestMemberWithoutFeatureGetsNoShards(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		a := w.startWith("a", feeds)
		w.settle(10*time.Second, a)
		w.use(a)
		old := cluster.Member{Name: "b", Incarnation: cluster.NewIncarnation(), Addr: "b:1", Protocol: 1}
		if _, err := w.consul.Connect(clusterName, time.Minute).Join(w.Context(), old, cluster.DefaultLockDelay); err != nil {
			w.Fatal(err)
		}
		w.run(10 * time.Second)
		w.settle(0, a)
	})
}

func TestServesOnly(t *testing.T) {
	t.Parallel()
	var v controller.View
	both := []string{"Cart", "Shop"}
	if v.ServesOnly(both) {
		t.Error("the kinds are known before the members")
	}
	v.Members = []cluster.Member{{Name: "a", Kinds: "Shop"}, {Name: "b", Kinds: "Shop,Cart"}, {Name: "c"}}
	if !v.ServesOnly(both) || v.ServesOnly([]string{"Shop"}) {
		t.Errorf("want exactly the kinds %q", both)
	}
	v.Replicas = map[string]cluster.Replica{"stopped": {}}
	if v.ServesOnly(both) {
		t.Error("the kinds of a stopped node are known")
	}
}
