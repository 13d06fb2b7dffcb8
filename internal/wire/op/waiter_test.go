package op_test

import (
	"context"
	"errors"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/op"
)

// TestWaiterThatGivesUp checks that a Waiter that gives up keeps the results that had arrived, and
// safely ignores later results.
func TestWaiterThatGivesUp(t *testing.T) {
	t.Parallel()
	w := op.NewWaiter(3)
	w.For(0).Completed(7, nil)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		w.Wait(ctx)
		close(ended)
	}()
	w.For(2).Completed(0, failure.New(failure.Limit, "no"))
	cancel()
	<-ended
	if epoch, err := w.Answer(0); epoch != 7 || err != nil {
		t.Errorf("answered: %d, %v", epoch, err)
	}
	for range 2 {
		if _, err := w.Answer(1); !errors.Is(err, failure.Canceled) || failure.OutcomeOf(err) != failure.Unknown {
			t.Errorf("not answered: %v", err)
		}
		w.For(1).Completed(9, nil)
	}
	if _, err := w.Answer(2); !errors.Is(err, failure.Limit) {
		t.Errorf("refused: %v", err)
	}
	all := op.NewWaiter(0)
	all.Wait(t.Context())
}
