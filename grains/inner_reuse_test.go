package grains_test

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestFailedInnerWritesLeaveNoTrace checks that the callers and the idempotency key that a failed
// write was signed with do not affect later calls.
func TestFailedInnerWritesLeaveNoTrace(t *testing.T) {
	t.Parallel()
	type state struct{ N int }
	outer, refuse, fail := grains.Write[int, int]("K", "Outer"), grains.Write[int, int]("K", "Refuse"), grains.Write[int, int]("K", "Fail")
	ids := make(map[string]int)
	w := grainstest.New(t, grains.New("K",
		grains.OnWrite(refuse, func(*state, *grains.Turn, int) (int, error) { return 0, failure.Refusal("NO") }),
		grains.OnWrite(fail, func(_ *state, turn *grains.Turn, _ int) (int, error) {
			ids[turn.ID()]++
			return 0, errors.New("not now")
		}),
		grains.OnWrite(outer, func(_ *state, turn *grains.SlowTurn, _ int) (int, error) {
			var caught requestCatcher
			_, _ = refuse.Call(turn, turn, "b", 1)
			_, _ = refuse.Call(turn, &caught, "b", 1)
			if q := proto.Clone(caught.request).(*quernv1.GrainCommand); len(q.GetCallers()) > 0 {
				t.Errorf("a recycled call has the callers %v", q.GetCallers())
			}
			q := &quernv1.GrainCommand{Key: "b", Kind: "K", Method: "Fail", Request: []byte("1")}
			op := &handles.Operation{Method: invoke.GrainWrite, Key: "b", Request: q, Reply: new(quernv1.GrainReply)}
			for range 2 {
				_ = turn.Invoke(turn, op)
			}
			return 0, nil
		})))
	if _, err := outer.Call(t.Context(), w, "a", 0); err != nil || len(ids) != 1 {
		t.Errorf("a write and its retry ran with the IDs %v: %v", ids, err)
	}
}
