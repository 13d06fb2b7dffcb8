package live

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/catalog"
)

func TestRunsAreChargedForWorkButNotForWaiting(t *testing.T) {
	t.Parallel()
	const handlers, each, before = 60, 10 * time.Millisecond, time.Hour
	for used, want := range map[time.Duration]time.Duration{time.Millisecond: time.Millisecond, time.Minute: handlers * each} {
		synctest.Test(t, func(t *testing.T) {
			cfg := QueriesConfig{Kinds: new(catalog.Catalog), Processors: runWeight, CPUTime: func() time.Duration { return before + used }}
			qs := NewQueries(New(Config{Shards: 1}), cfg)
			for range handlers {
				qs.chargeRun(time.Now().Add(-each), before)
			}
			if got := time.Until(qs.budget.repaid); got != want {
				t.Errorf("the process has used %v, and the debt is %v; want %v", used, got, want)
			}
		})
	}
}

func TestTheBudgetFollowsTheAvailableProcessors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		qs := NewQueries(New(Config{Shards: 1}), QueriesConfig{Kinds: new(catalog.Catalog), Processors: 0.5})
		qs.charge(time.Millisecond)
		if got := time.Until(qs.budget.repaid); got != 8*time.Millisecond {
			t.Errorf("on half a processor, a millisecond of work takes %v of the budget", got)
		}
	})
}
