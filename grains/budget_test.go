package grains_test

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
)

// TestStatesAndEntriesShareTheBudget checks that states may use the whole memory budget, and that they
// give up half of it when cached entries need the memory.
func TestStatesAndEntriesShareTheBudget(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const budget = 1 << 20
		set, text := metrics.NewSet(), strings.Repeat("x", 1000)
		lines := grains.NewFeed[string]("Log", "lines")
		grow := grains.Write[int, int]("Log", "Grow")
		r := newRigWith(t, actors.Config{Store: durableStore(), MemoryBudget: budget, Metrics: set}, diaries(nil),
			grains.New("Log", grains.OnWrite(grow, func(_ *struct{}, t *grains.Turn, n int) (int, error) {
				for range n {
					lines.Append(t, text)
				}
				return 0, nil
			})).Keeps(lines))
		want := func(states, entries float64) {
			t.Helper()
			letPass(150 * time.Millisecond) // the budget is divided every 100 ms
			s := set.GetOrCreateGauge("quern_shard_resident_bytes", nil).Get() / budget
			e := set.GetOrCreateGauge("quern_shard_entry_cache_bytes", nil).Get() / budget
			if s < states || e < entries || s+e > 1.05 {
				t.Errorf("states use %.2f of the budget and entries %.2f; want at least %.2f and %.2f, and at most 1 together", s, e, states, entries)
			}
		}
		for i := range 300 {
			r.write(jot, strconv.Itoa(i), strings.Repeat(text, 4))
			letPass(10 * time.Millisecond)
		}
		want(0.8, 0)
		for range 100 {
			if _, err := grow.Call(t.Context(), r, "log", 10); err != nil {
				t.Fatal(err)
			}
			letPass(50 * time.Millisecond)
		}
		want(0.35, 0.4)
	})
}
