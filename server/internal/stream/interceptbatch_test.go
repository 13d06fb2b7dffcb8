package stream

import (
	"testing"
	"time"

	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/op"
)

// TestAllowedCallsShareABatch checks that a batch takes commands until it is full or closed, and that
// it lets none of them run after its own deadline.
func TestAllowedCallsShareABatch(t *testing.T) {
	t.Parallel()
	var calls allowedCalls
	deadlines := []time.Time{{}, time.Unix(2, 0), time.Unix(1, 0), time.Unix(3, 0)}
	first, _ := calls.add(new(op.Command), time.Time{}, nil)
	for i := 1; i < wire.MaxBatch; i++ {
		if b, place := calls.add(new(op.Command), deadlines[i%len(deadlines)], nil); b != first || place != i {
			t.Fatalf("command %d has the place %d", i, place)
		}
	}
	if !first.Deadline.Equal(time.Unix(1, 0)) {
		t.Errorf("the batch has the deadline %v, want the earliest", first.Deadline)
	}
	for _, after := range []string{"full", "closed"} {
		b, place := calls.add(new(op.Command), time.Time{}, nil)
		calls.close(b)
		if place != 0 {
			t.Errorf("a batch that is %s has taken a command", after)
		}
	}
}
