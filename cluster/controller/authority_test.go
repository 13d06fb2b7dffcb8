package controller_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
)

// moving simulates an authority with several servers during a leader election. Calls fail for a
// while. Blocking reads hang, because they were forwarded to the former leader.
type moving struct {
	cluster.Authority

	mu    sync.Mutex
	moved chan struct{} // closed and replaced at each election
	leads time.Time     // when the election ends
}

func (m *moving) elect(takes time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.moved)
	m.moved, m.leads = make(chan struct{}), time.Now().Add(takes)
}

// passed is called at the start of a read. The returned function reports whether the read's
// response was lost in an election.
func (m *moving) passed(ctx context.Context) (lost func() error) {
	m.mu.Lock()
	moved := m.moved
	m.mu.Unlock()
	return func() error {
		select {
		case <-moved:
			<-ctx.Done()
			return fmt.Errorf("%w: %w", cluster.ErrUnreachable, ctx.Err())
		default:
			return nil
		}
	}
}

func (m *moving) Table(ctx context.Context, w cluster.Watch) (cluster.Table, error) {
	lost := m.passed(ctx)
	t, err := m.Authority.Table(ctx, w)
	if gone := lost(); gone != nil {
		return cluster.Table{}, gone
	}
	return t, err
}

func (m *moving) Members(ctx context.Context, w cluster.Watch) (cluster.Members, error) {
	lost := m.passed(ctx)
	list, err := m.Authority.Members(ctx, w)
	if gone := lost(); gone != nil {
		return cluster.Members{}, gone
	}
	return list, err
}

func (m *moving) CheckHeld(ctx context.Context, s cluster.Session, shards []uint32) ([]cluster.Result, error) {
	m.mu.Lock()
	wait := time.Until(m.leads)
	m.mu.Unlock()
	if wait > 0 {
		return nil, cluster.ErrUnreachable
	}
	return m.Authority.CheckHeld(ctx, s, shards)
}

// reach returns an error for a call that begins during an election. Such a call hangs on the former leader too.
func (m *moving) reach(ctx context.Context) error {
	m.mu.Lock()
	wait := time.Until(m.leads)
	m.mu.Unlock()
	if wait <= 0 {
		return nil
	}
	<-ctx.Done()
	return fmt.Errorf("%w: %w", cluster.ErrUnreachable, ctx.Err())
}

func (m *moving) Excerpt(ctx context.Context, shards []uint32) (cluster.Table, error) {
	if err := m.reach(ctx); err != nil {
		return cluster.Table{}, err
	}
	return m.Authority.Excerpt(ctx, shards)
}

func (m *moving) Sessions(ctx context.Context) (map[cluster.Incarnation]bool, error) {
	if err := m.reach(ctx); err != nil {
		return nil, err
	}
	return m.Authority.Sessions(ctx)
}

// withElections gives the nodes a moving authority, and returns a function that starts an election of a second.
func (w *testCluster) withElections() (elect func()) {
	var all []*moving
	w.authority = func(a cluster.Authority) cluster.Authority {
		m := &moving{Authority: a, moved: make(chan struct{})}
		all = append(all, m)
		return m
	}
	return func() {
		for _, m := range all {
			m.elect(time.Second)
		}
	}
}

// TestLostWatchesWithoutShards loses the node with all shards during an election, which the others have no lease to notice.
func TestLostWatchesWithoutShards(t *testing.T) {
	t.Parallel()
	for i, name := range []string{"a", "b"} { // the first also writes the placement
		bubble(t, 1, 16, true, func(w *testCluster) {
			w.lookEvery = 50 * time.Millisecond
			w.onLeader = true
			elect := w.withElections()
			a := w.start("a")
			w.settle(10*time.Second, a)
			nodes := []*node{a, w.start("b"), w.start("c")}
			w.elect(name)
			w.run(12 * time.Second)
			w.settle(time.Second, nodes[i])
			w.gap()
			elect()
			nodes[i].kill()
			w.elect("c")
			w.settle(20*time.Second, nodes[2])
			if gap := w.gap(); gap > 5*time.Second {
				t.Errorf("after the loss of %s, a shard was without an owner for %v", name, gap)
			}
		})
	}
}

// TestLostWatches checks that nodes see changes promptly after the authority elects a new leader,
// although their blocking reads hang on the former leader.
func TestLostWatches(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 64, true, func(w *testCluster) {
		elect := w.withElections()
		nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
		w.settle(10*time.Second, nodes...)
		w.run(20 * time.Second)
		w.gap()
		elect()
		nodes[2].kill()
		w.run(20 * time.Second)
		w.settle(time.Second, nodes[:2]...)
		if gap := w.gap(); gap > 5*time.Second {
			t.Errorf("a shard was without an owner for %v", gap)
		} else {
			t.Logf("%v without an owner", gap)
		}
	})
}

// TestSilent checks that a node that cannot reach the authority rejects offers of shards, because
// the node would be unable to acquire the locks that the previous owner releases.
func TestSilent(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a := w.start("a")
		w.settle(5*time.Second, a)
		offer := func() error { return a.controller.Offered(cluster.NewIncarnation(), nil) }
		if err := offer(); err != nil {
			t.Error(err)
		}
		a.client.Cut()
		w.run(time.Second)
		if err := offer(); !errors.Is(err, controller.ErrNoAuthority) {
			t.Errorf("while it is cut off: %v", err)
		}
		a.client.Heal()
		w.run(2 * time.Second)
		if err := offer(); err != nil {
			t.Error(err)
		}
	})
}

// TestLogOfASilentAuthority checks that lost shards are summarized in a few log lines, instead of
// one line per shard.
func TestLogOfASilentAuthority(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	bubble(t, 1, 32, true, func(w *testCluster) {
		w.log = slog.New(slog.NewTextHandler(&log, nil))
		a := w.start("a")
		w.settle(5*time.Second, a)
		a.client.Cut()
		w.run(3 * time.Second)
	})
	silent, lost := strings.Count(log.String(), "Consul is not responding"), strings.Count(log.String(), "stopped serving shards")
	if silent != 1 || lost < 1 || lost > 4 || !strings.Contains(log.String(), "connection refused") {
		t.Errorf("%d lines on Consul, %d on lost shards:\n%s", silent, lost, log.String())
	}
}

// TestLogOfRefusals checks that each denied call is logged once, and that the recovery is logged.
func TestLogOfRefusals(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	bubble(t, 1, 32, true, func(w *testCluster) {
		w.log = slog.New(slog.NewTextHandler(&log, nil))
		a := w.start("a")
		w.settle(5*time.Second, a)
		a.client.Deny()
		w.run(3 * time.Second)
		a.client.Heal()
		w.settle(10*time.Second, a)
	})
	said := log.String()
	for _, call := range []string{"keep_alive", "prove"} {
		if n := strings.Count(said, `msg="Consul denied a call that this node needs" node=a call=`+call+" "); n != 1 {
			t.Errorf("%s: told %d times", call, n)
		}
	}
	if strings.Count(said, "Consul access restored") != 1 {
		t.Error("not told of the end")
	}
	if t.Failed() {
		t.Log(said)
	}
}
