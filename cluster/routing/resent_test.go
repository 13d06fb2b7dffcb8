package routing_test

import (
	"testing"

	"github.com/quern-io/quern/failure"
)

func TestNextOwnerIsToldOfALostTry(t *testing.T) {
	t.Parallel()
	w, a, b, c := three(t)
	hang := make(chan hung, 1)
	b.local.hang.Store(&hang)
	c.local.hang.Store(&hang)
	op := addOf(keyOf(1, 0))
	op.IdempotencyKey = "once"
	ended := make(chan error, 1)
	go func() { ended <- a.Invoke(t.Context(), op) }()
	first := <-hang
	b.local.hang.Store(nil)
	b.local.moving.Store(true)
	w.give("c", 1)
	a.breakStreams()
	second := <-hang
	if first.op.Info.IsResent() || !second.op.Info.IsResent() {
		t.Errorf("the tries have the information %+v and %+v", first.op.Info, second.op.Info)
	}
	second.done.Completed(2, nil)
	<-ended
	first.done.Completed(1, failure.New(failure.OutcomeUnknown, "nobody hears it")) // lets b stop
}
