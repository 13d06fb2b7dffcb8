//go:build system

package node_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/keyspace"
)

// freeze suspends a node as SIGSTOP would suspend the node's process: the node blocks whenever it
// reads its clock or makes a request. The method returns a function that resumes the node.
func (n *moveNode) freeze() (wake func()) {
	frozen := make(chan struct{})
	n.frozen.Store(&frozen)
	n.Stall()
	return func() {
		n.frozen.Store(nil)
		close(frozen)
		n.Client.Resume()
	}
}

// TestConsulAwayForAnHour checks that two nodes keep serving while Consul is down. A third node is
// frozen in the meantime, and is resumed once its shards have moved, which happens after Consul is
// back. No write may be lost or applied twice, and no read may be stale. Only the frozen node's
// shards may be unavailable for a while.
func TestConsulAwayForAnHour(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newMoveWorld(t)
		defer w.end()
		nodes := []*moveNode{w.start("a"), w.start("b"), w.start("c")}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		time.Sleep(10 * time.Second)
		var (
			all      sync.WaitGroup
			movers   []*mover
			releases []func()
		)
		for i := range 16 {
			m := &mover{w: w, key: "key-" + strconv.Itoa(i), pause: 10 * time.Second}
			movers, releases = append(movers, m), append(releases, m.lock(ctx))
			all.Go(func() { m.add(ctx) })
			all.Go(func() { m.read(ctx) })
		}
		frozen := nodes[2]
		frozens := make(map[string]bool)
		w.consul.Stop()
		time.Sleep(20 * time.Minute)
		for _, m := range movers {
			_, frozens[m.key] = frozen.runtime.Epoch(keyspace.Shard(m.key, moveShards))
		}
		wake := frozen.freeze()
		time.Sleep(40 * time.Minute)
		w.consul.Start()
		back := w.clock()
		time.Sleep(time.Minute)
		for shard := range uint32(moveShards) {
			_, a := nodes[0].runtime.Epoch(shard)
			if _, b := nodes[1].runtime.Epoch(shard); !a && !b {
				t.Errorf("%v after Consul is back nobody has taken shard %d from the frozen node", w.clock()-back, shard)
			}
		}
		for _, m := range movers { // these clients call the resumed node before the node learns that it has lost its shards
			before := m.count.Load()
			all.Go(func() {
				value, err := handles.NewCounter(invokerFunc(frozen.invoke), m.key).Get(ctx)
				if err == nil && value < before {
					t.Errorf("%s: the woken node read it as %d after %d", m.key, value, before)
				}
			})
		}
		wake()
		time.Sleep(5 * time.Minute)
		for _, release := range releases {
			release()
		}
		cancel()
		all.Wait()
		for _, m := range movers {
			if !frozens[m.key] && m.longest > time.Second {
				t.Errorf("%s had no answer for %v", m.key, m.longest)
			}
		}
	})
}
