package node_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

var (
	sellSeat  = grains.Write[int, int]("Stand", "Sell")
	sweepSeat = grains.Write[time.Duration, int]("Stand", "Sweep")
)

// openStands starts three nodes that have the kind Stand.
func (w *members) openStands() []*testnode.Process {
	w.kinds = []*grains.Kind{grains.New("Stand",
		grains.OnWrite(sellSeat, func(s *struct{ Sold int }, _ *grains.Turn, n int) (int, error) {
			s.Sold += n
			return s.Sold, nil
		}),
		grains.OnWrite(sweepSeat, func(_ *struct{ Sold int }, _ *grains.SlowTurn, d time.Duration) (int, error) {
			time.Sleep(d)
			return 0, nil
		}))}
	return w.openAll("", "", "")
}

// sumOf adds up a metric of some nodes.
func (w *members) sumOf(name string, all ...*testnode.Process) (sum float64) {
	for _, p := range all {
		var text strings.Builder
		p.Metrics().WritePrometheus(&text)
		_, rest, _ := strings.Cut(text.String(), "\n"+name+" ")
		var n float64
		if _, err := fmt.Sscan(rest, &n); err != nil {
			w.Fatal(name, err)
		}
		sum += n
	}
	return sum
}

// sell commits a transaction that sells one seat in each stand.
func (w *members) sell(through *testnode.Process, home string, stands ...string) {
	txn := handles.NewTxn(through, home)
	for _, key := range stands {
		sellSeat.In(txn, key, 1)
	}
	if err := txn.Commit(w.Context()); err != nil && !w.Failed() {
		w.Error(err)
	}
}

func TestARushDrainsOnThreeNodes(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		all, n := w.openStands(), tier.Size(250, 3000)
		measure := func(atOnce int) (turns float64, took time.Duration) {
			before, began := w.sumOf("quern_shard_turns_total", all...), time.Now()
			var (
				next    atomic.Int64
				callers sync.WaitGroup
			)
			for range atOnce {
				callers.Go(func() {
					for i := int(next.Add(1)); i <= n; i = int(next.Add(1)) {
						at := rand.New(rand.NewPCG(1, uint64(i))).Perm(20)
						w.sell(all[i%len(all)], fmt.Sprint(at[0]), fmt.Sprint(at[0]), fmt.Sprint(at[1]), fmt.Sprint(at[2]))
					}
				})
			}
			callers.Wait()
			return (w.sumOf("quern_shard_turns_total", all...) - before) / float64(n), time.Since(began)
		}
		calmTurns, calmTime := measure(16)
		rushTurns, rushTime := measure(n)
		w.Logf("16 at a time: %.0f turns each, %v; at once: %.0f turns each, %v", calmTurns, calmTime, rushTurns, rushTime)
		if rushTurns > 3*calmTurns || rushTime > 3*calmTime {
			w.Error("the rush takes more than three times the work or the time")
		}
	})
}

// TestAHomeSendsFewRequestsForOneGrain keeps a grain busy while transactions arrive at the home on another node.
func TestAHomeSendsFewRequestsForOneGrain(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		const n, forwarded = 50, "quern_routing_forwarded_total"
		first := w.openStands()[0]
		keys := make(map[bool]string) // by whether the first node serves them
		for i := 0; len(keys) < 2; i++ {
			before := w.sumOf(forwarded, first)
			w.sell(first, fmt.Sprint(i), fmt.Sprint(i))
			keys[w.sumOf(forwarded, first) == before] = fmt.Sprint(i)
		}
		var callers sync.WaitGroup
		callers.Go(func() { _, _ = sweepSeat.Call(w.Context(), first, keys[false], time.Second) })
		w.pass(100 * time.Millisecond)
		before := w.sumOf(forwarded, first)
		for range n {
			callers.Go(func() { w.sell(first, keys[true], keys[false]) })
		}
		w.pass(500 * time.Millisecond)
		if sent := w.sumOf(forwarded, first) - before; sent > 8 {
			w.Errorf("the home has sent %v requests for one grain", sent)
		}
		callers.Wait()
	})
}
