package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains/grainstest"
)

// Each day is invoiced once, despite a crash and an outage of the billing service. The test world
// runs every task twice.
func TestSubscription(t *testing.T) {
	for commit := range 4 {
		t.Run(fmt.Sprint("commit ", commit), func(t *testing.T) {
			var (
				down     atomic.Bool
				mu       sync.Mutex
				invoices = make(map[string]Term) // by id
			)
			w := grainstest.Strict(t, subscriptions(Billing{func(_ context.Context, id, _ string, term Term) (string, error) {
				if down.Load() {
					return "", errors.New("the service is down")
				}
				mu.Lock()
				defer mu.Unlock()
				invoices[id] = term
				return id, nil
			}}))
			w.CrashAt(commit)
			write(t, w, Subscribe, "first", "alice", struct{}{})
			w.Advance(period / 2)
			write(t, w, Subscribe, "second", "alice", struct{}{})
			w.Advance(period)

			down.Store(true)
			w.Advance(period + period/2 + time.Hour) // two renewals
			write(t, w, Unsubscribe, "last", "alice", struct{}{})
			down.Store(false)
			w.Advance(10 * period)

			mu.Lock()
			defer mu.Unlock()
			days := slices.SortedFunc(maps.Values(invoices), func(a, b Term) int { return a.From.Compare(b.From) })
			if len(days) != 3 || !days[1].From.Equal(days[0].To) || !days[2].From.Equal(days[1].To) || days[2].To.Sub(days[0].From) != 3*period {
				t.Errorf("invoiced %v, want three consecutive days", days)
			}
		})
	}
}
