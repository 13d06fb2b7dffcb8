package routing_test

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// TestRefusalOfWhatWasPerhapsDone covers an operation whose first attempt is lost and whose retry
// is rejected. The error must be the same whether the first attempt was sent alone or in a batch.
func TestRefusalOfWhatWasPerhapsDone(t *testing.T) {
	t.Parallel()
	for _, maybe := range []bool{false, true} {
		_, a, _, _ := three(t)
		a.local.denied.Store(1)
		want := failure.Moving
		if maybe {
			want = failure.OutcomeUnknown
		}
		o := addOf(keyOf(0, 1))
		o.Placed, o.Passage = true, &invoke.Passage{MaybeApplied: maybe}
		ended := make(ending, 1)
		a.Submit(o, time.Now().Add(20*time.Millisecond), ended)
		if err := <-ended; !errors.Is(err, want) {
			t.Errorf("maybe applied %v: %v", maybe, err)
		}
	}
}
