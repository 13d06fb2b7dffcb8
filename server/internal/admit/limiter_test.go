package admit

import (
	"testing"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

func TestUnaryPollsHaveTheirOwnLimit(t *testing.T) {
	t.Parallel()
	g, admitted := NewLimiter(1), 0
	for g.enterCall(invoke.GrainPoll) == nil {
		admitted++
	}
	if admitted != unaryPolls || g.enterCall(invoke.LockAcquire) != nil || g.enterCall(invoke.GrainRead) != nil {
		t.Errorf("%d polls were admitted, want %d and room for other calls", admitted, unaryPolls)
	}
	g.leaveCall(invoke.GrainPoll)
	if g.enterCall(invoke.GrainPoll) != nil {
		t.Error("a poll that has ended still counts")
	}
}

func TestOperatorsHaveAReserve(t *testing.T) {
	t.Parallel()
	g, status, admitted := NewLimiter(1), &handles.Method{Kind: "cluster"}, 0
	if g.enterCall(invoke.GrainRead) != nil || g.enterCall(invoke.GrainRead) == nil {
		t.Fatal("the limit for calls does not hold")
	}
	for g.enterCall(status) == nil {
		admitted++
	}
	if admitted != reservedCalls || g.InFlight() != 1+reservedCalls {
		t.Errorf("%d calls of operators were admitted, and %d are in flight; want %d and one more", admitted, g.InFlight(), reservedCalls)
	}
}
