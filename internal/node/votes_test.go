package node_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A fleet is a replicated cluster whose machines come and go. The first letter of a node's name is its zone.
type fleet struct {
	*replicas

	placement string
}

func newFleet(t *testing.T) *fleet {
	t.Helper()
	return &fleet{replicas: newReplicas(t)}
}

// add starts nodes together, and waits until they are ready.
func (f *fleet) add(names ...string) {
	f.Helper()
	var all sync.WaitGroup
	errs := make([]error, len(names))
	for i, name := range names {
		cfg := f.config(name)
		cfg.Zone, cfg.Placement = name[:1], f.placement
		all.Go(func() { errs[i] = f.try(cfg) })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		f.Fatal(err)
	}
	for _, name := range names {
		f.ready(name)
	}
}

// terminate stops nodes together, as SIGTERM does.
func (f *fleet) terminate(names ...string) {
	ctx, cancel := context.WithTimeout(f.Context(), 25*time.Second)
	defer cancel()
	var all sync.WaitGroup
	for _, name := range names {
		n := f.nodes[name]
		delete(f.nodes, name)
		all.Go(func() {
			_ = n.Close(ctx) // fails without a majority
			n.stop(ctx)
		})
	}
	all.Wait()
}

// wantVoters checks the voters in the status of a node.
func (f *fleet) wantVoters(via, want string) {
	f.Helper()
	if got := f.voters(via); got != want {
		f.Errorf("the voters are %q, want %q", got, want)
	}
}

func (f *fleet) voters(via string) string {
	status, _ := f.nodes[via].Status(f.Context())
	var names []string
	for _, n := range status.GetNodes() {
		if n.GetVoter() {
			names = append(names, n.GetNode())
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func (f *fleet) awaitVoters(via, want string) {
	f.Helper()
	f.until("the voters are "+want, func() bool { return f.voters(via) == want })
}

func (f *fleet) reports(via, text string) bool {
	activity, _ := f.nodes[via].Activity(f.Context(), nil)
	return slices.ContainsFunc(activity.GetFindings(), func(found *quernv1.Finding) bool { return strings.Contains(found.GetWhat(), text) })
}

// serves checks that writes through a node succeed without a long pause, during and after a change.
func (f *fleet) serves(via string, change func()) {
	n := f.nodes[via]
	changing, changed := context.WithCancel(f.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer changed()
	writer.Go(func() {
		for i, after := 0, 0; after < 8; i++ {
			if changing.Err() != nil {
				after++
			}
			ctx, cancel := context.WithTimeout(f.Context(), 3*time.Second)
			got, err := handles.NewCounter(n, fmt.Sprint(i%8)).Add(ctx, 1)
			cancel()
			if want := int64(i/8 + 1); got != want || err != nil {
				f.Errorf("a counter is %d, %v; want %d", got, err, want)
				return
			}
			time.Sleep(50 * time.Millisecond)
		}
	})
	change()
}

func TestReplaceAllMachines(t *testing.T) {
	t.Parallel()
	for _, placement := range []string{node.PlacementSpread, node.PlacementLeader} {
		t.Run(placement, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, newFleet, func(t *testing.T, f *fleet) {
				f.placement = placement
				f.add("a1", "b1", "c1")
				f.add("a2", "b2", "c2")
				f.serves("c2", func() { f.terminate("a1", "b1", "c1") })
				f.wantVoters("c2", "a2 b2 c2")
				for name, want := range map[string]float64{"quern_store_replicas_away": 3, "quern_store_voters_away": 0} {
					if got := f.nodes["c2"].Metrics().GetOrCreateGauge(name, nil).Get(); got != want {
						t.Errorf("%s is %v, want %v", name, got, want)
					}
				}
			})
		})
	}
}

// TestReplaceStoppedMachines stops each machine before it starts the next, so no vote can be handed over.
func TestReplaceStoppedMachines(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newFleet, func(_ *testing.T, f *fleet) {
		f.add("a1", "b1", "c1")
		for _, zone := range []string{"a", "b", "c"} {
			f.terminate(zone + "1")
			f.add(zone + "2")
		}
		f.serves("c2", func() {})
		f.wantVoters("c2", "a2 b2 c2")
	})
}

// TestStopWholeCluster stops five nodes in turn and then at once, and starts them again.
func TestStopWholeCluster(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newFleet, func(t *testing.T, f *fleet) {
		names := []string{"a1", "b1", "c1", "a2", "b2"}
		f.add(names...)
		for i, together := range []int{1, len(names)} {
			for some := range slices.Chunk(names, together) {
				f.terminate(some...)
			}
			f.add(names...)
			if got, err := handles.NewCounter(f.nodes["a1"], "starts").Add(t.Context(), 1); got != int64(i+1) || err != nil {
				t.Fatalf("the counter is %d, %v", got, err)
			}
			f.awaitVoters("a1", "a1 a2 b1 b2 c1")
		}
	})
}

func TestVoteMovesWithoutConsul(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newFleet, func(_ *testing.T, f *fleet) {
		f.add("a1", "b1", "c1")
		f.add("a2")
		f.Consul.Stop()
		defer f.Consul.Start()
		f.terminate("a1")
		bubble.Pass(300 * time.Millisecond) // the other nodes learn with a heartbeat that the change is durable
		f.wantVoters("b1", "a2 b1 c1")
	})
}

// TestCommandsAwaitVote checks that the vote has moved when a drain or a removal returns.
func TestCommandsAwaitVote(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newFleet, func(t *testing.T, f *fleet) {
		f.add("a1", "b1", "c1")
		f.add("a2")
		a1 := f.nodes["a1"]
		if err := a1.SetNodeState(t.Context(), "a1", "draining"); err != nil {
			t.Fatal(err)
		}
		f.wantVoters("a1", "a2 b1 c1")
		if err := a1.SetNodeState(t.Context(), "a1", "ready"); err != nil {
			t.Fatal(err)
		}
		f.kill("a2")
		f.until("a2 is removed", func() bool { return a1.SetNodeState(t.Context(), "a2", "removed") == nil })
		f.wantVoters("a1", "a1 b1 c1")
	})
}

// TestVotesReturnToZone loses one zone until its vote has moved, and then the zone that had taken that vote.
func TestVotesReturnToZone(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newFleet, func(_ *testing.T, f *fleet) {
		const warning = "zone a has 2 of 3 voters"
		f.add("a1", "b1", "c1")
		f.add("a2")
		f.kill("c1")
		f.awaitVoters("b1", "a1 a2 b1")
		f.until("top warns", func() bool { return f.reports("b1", warning) })
		f.add("c1")
		f.kill("a1", "a2")
		f.until("top no longer warns", func() bool { return !f.reports("b1", warning) })
		bubble.Pass(8 * time.Second)
		f.serves("b1", func() {})
		f.open("n")
		f.until("top misses a zone", func() bool { return f.reports("b1", "lack --zone: n") })
	})
}

func TestStatusWithoutMajority(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newFleet, func(t *testing.T, f *fleet) {
		f.add("a1", "b1", "c1")
		f.add("a2")
		f.kill("a1", "b1")
		bubble.Pass(10 * time.Second)
		a2 := f.nodes["a2"]
		want := map[string]string{
			"a1": "unreachable away true", "b1": "unreachable away true", "c1": "joining failing true", "a2": "joining failing false",
		}
		status, _ := a2.Status(t.Context())
		activity, _ := a2.Activity(t.Context(), nil)
		for _, status := range []*quernv1.ClusterServiceStatusResponse{status, activity.GetStatus()} {
			got := map[string]string{}
			for _, n := range status.GetNodes() {
				got[n.GetNode()] = fmt.Sprint(n.GetState(), " ", n.GetReplica(), " ", n.GetVoter())
			}
			if !maps.Equal(got, want) {
				t.Errorf("the nodes are %q, want %q", got, want)
			}
		}
		if !f.reports("a2", "2 replicas are down") {
			t.Errorf("the findings are %v", activity.GetFindings())
		}
		for name := range f.nodes {
			if err := a2.SetNodeState(t.Context(), name, "removed"); !errors.Is(err, failure.ConditionFailed) {
				t.Errorf("the removal of %s, which runs: %v", name, err)
			}
		}
	})
}

func TestInvalidZone(t *testing.T) {
	t.Parallel()
	_, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory, Zone: "east 1"})
	if !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), `invalid zone "east 1"`) {
		t.Error(err)
	}
}
