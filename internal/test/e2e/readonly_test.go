//go:build system

package e2e

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestReadOnlyCluster switches under the load of a Go client, which sends batches, and then lets a node
// leave. The counters must keep exactly the values that they had when the switch returned.
func TestReadOnlyCluster(t *testing.T) {
	t.Parallel()
	for _, name := range []string{quern.StoreMemory, "postgres"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			store := name
			if name != quern.StoreMemory {
				store = testservice.Postgres(t).URL()
			}
			testReadOnlyCluster(t, openCluster(t, 2, store))
		})
	}
}

func testReadOnlyCluster(t *testing.T, nodes []*quern.Node) {
	ctx := t.Context()
	var (
		refused [8]atomic.Bool
		added   [len(refused)]atomic.Int64
		callers sync.WaitGroup
	)
	load, stop := context.WithCancel(ctx)
	defer callers.Wait()
	defer stop()
	for i := range added {
		hooks := client.Hooks{Retried: func(_ string, err error) {
			if errors.Is(err, failure.ReadOnly) {
				refused[i].Store(true)
			}
		}}
		c, err := client.DialWith(ctx, nodes[0].GRPCAddr(), client.Options{Hooks: hooks, Patience: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		callers.Go(func() {
			defer c.Close()
			for load.Err() == nil {
				if _, err := c.Counter(fmt.Sprint("k", i)).Add(load, 1); err == nil {
					added[i].Add(1)
				}
			}
		})
	}
	values := func() (all [len(added)]int64) {
		for i := range all {
			again(t, func() (err error) {
				all[i], err = nodes[0].Counter(fmt.Sprint("k", i)).Get(ctx)
				return err
			})
		}
		return all
	}
	for i := range added {
		await(t, func() bool { return added[i].Load() > 2 })
	}
	if err := nodes[1].SetReadOnly(ctx, true); err != nil {
		t.Fatal(err)
	}
	last := values()
	if err := nodes[1].Close(context.WithoutCancel(ctx)); err != nil {
		t.Fatal(err)
	}
	await(t, func() bool {
		s, err := nodes[0].Status(ctx)
		return err == nil && s.GetNodes()[0].GetShardsReadOnly() == s.GetShardsTotal()
	})
	for i := range added {
		await(t, refused[i].Load)
		if got := added[i].Load(); got != last[i] {
			t.Errorf("counter %d: %d adds were acknowledged, but its value was %d after the switch", i, got, last[i])
		}
	}
	if now := values(); now != last {
		t.Errorf("the counters have changed from %v to %v", last, now)
	}
	if err := nodes[0].SetReadOnly(ctx, false); err != nil {
		t.Fatal(err)
	}
	for i := range added {
		await(t, func() bool { return added[i].Load() > last[i] })
	}
}
