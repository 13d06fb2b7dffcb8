package controller_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
)

// lateStart fails the first calls to Establish, and records their times.
type lateStart struct {
	cluster.Authority

	w     *testCluster
	times *[]time.Duration
}

func (a lateStart) Establish(ctx context.Context, want cluster.Record) (cluster.Record, error) {
	if len(*a.times) == 6 {
		return a.Authority.Establish(ctx, want)
	}
	*a.times = append(*a.times, a.w.clock())
	return cluster.Record{}, cluster.ErrUnreachable
}

// TestSeedRepeatsPauses checks that the seed alone determines when a node retries.
func TestSeedRepeatsPauses(t *testing.T) {
	t.Parallel()
	retries := func(seed uint64) (times []time.Duration) {
		bubble(t, seed, 4, true, func(w *testCluster) {
			w.authority = func(a cluster.Authority) cluster.Authority { return lateStart{a, w, &times} }
			w.start("a")
		})
		return times
	}
	if first, again, other := retries(1), retries(1), retries(2); !slices.Equal(first, again) || slices.Equal(first, other) {
		t.Errorf("seed 1 gave %v and then %v, and seed 2 gave %v", first, again, other)
	}
}

// slowServers renews the health check, but then lets every KeepAlive time out.
type slowServers struct {
	cluster.Authority

	late *atomic.Int64 // counts the calls that took longer than the usual interval
}

func (a slowServers) KeepAlive(ctx context.Context, s cluster.Session) error {
	began := time.Now()
	if err := a.Authority.KeepAlive(ctx, s); err != nil {
		return err
	}
	<-ctx.Done()
	if time.Since(began) > cluster.DefaultCheckTTL/3 {
		a.late.Add(1)
	}
	return fmt.Errorf("%w: %w: %w", cluster.ErrOnlyChecked, cluster.ErrUnreachable, ctx.Err())
}

// TestSlowServers checks that the nodes of a large cluster renew their health checks as often as usual
// while their agents respond, however slow the servers are.
func TestSlowServers(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 8, true, func(w *testCluster) {
		var late atomic.Int64
		w.authority = func(a cluster.Authority) cluster.Authority { return slowServers{a, &late} }
		for i := range 8 {
			w.start(fmt.Sprint("n", i))
		}
		pass(3 * cluster.DefaultCheckTTL)
		if late.Load() > 0 {
			t.Errorf("%d health checks were renewed late", late.Load())
		}
	})
}

// TestTakeoverWithoutPeers checks that a node of a large cluster takes over shards if Config.Peers is nil.
func TestTakeoverWithoutPeers(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 8, true, func(w *testCluster) {
		w.large, w.peerless = true, true
		a, b, c := w.start("a"), w.start("b"), w.start("c")
		w.settle(time.Minute, a, b, c)
		c.kill()
		w.settle(time.Minute, a, b)
	})
}
