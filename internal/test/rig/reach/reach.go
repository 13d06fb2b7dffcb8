// Package reach lets a test of a rare path assert that the engine has taken that path. Without the assertion, a
// change of a limit or of the timing can leave the test passing on the usual path.
//
// [Want] reads the metrics of one node or runtime, so parallel tests do not disturb each other. A runtime
// removes its metrics when it stops, so read them before a restart.
package reach

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/VictoriaMetrics/metrics"
)

// A Path is the name of the runtime's metric that counts it.
type Path string

// These are the paths that tests and the simulation ask about.
const (
	Eviction     Path = "quern_shard_evicted_grains_total"
	EntryMiss    Path = "quern_shard_entry_misses_total"
	Fetch        Path = "quern_shard_transaction_fetches_total"
	Holds        Path = "quern_shard_transactions_with_holds_total"
	MessageAhead Path = "quern_shard_messages_ahead_total"
	Carryover    Path = "quern_shard_messages_carried_total"
	Overflow     Path = "quern_shard_messages_overflowed_total"
)

// Count returns how often the path has been taken, or 0 if the set lacks its metric.
func (p Path) Count(set *metrics.Set) int {
	if !slices.Contains(set.ListMetricNames(), string(p)) {
		return 0
	}
	return int(set.GetOrCreateGauge(string(p), nil).Get())
}

// Want fails the test unless each path has been taken.
func Want(tb testing.TB, set *metrics.Set, paths ...Path) {
	tb.Helper()
	for _, p := range paths {
		if p.Count(set) == 0 {
			tb.Errorf("the test has not reached its path: %s is 0 or missing", p)
		}
	}
}

// Mark is for a path that a handler or a hook of the store can see. It fails the test unless some goroutine
// has called the returned function by the test's end.
func Mark(tb testing.TB, path string) (reached func()) {
	tb.Helper()
	var taken atomic.Bool
	tb.Cleanup(func() {
		if !taken.Load() {
			tb.Errorf("the test has not reached its path: %s", path)
		}
	})
	return func() { taken.Store(true) }
}
