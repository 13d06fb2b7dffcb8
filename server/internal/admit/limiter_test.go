package admit

import (
	"testing"

	"github.com/quern-io/quern/handles"
)

func TestUnaryPollsHaveTheirOwnLimit(t *testing.T) {
	t.Parallel()
	g, admitted := NewLimiter(1), 0
	for g.enterCall(handles.GrainPoll) == nil {
		admitted++
	}
	if admitted != unaryPolls || g.enterCall(handles.LockAcquire) != nil || g.enterCall(handles.GrainRead) != nil {
		t.Errorf("%d polls were admitted, want %d and room for other calls", admitted, unaryPolls)
	}
	g.leaveCall(handles.GrainPoll)
	if g.enterCall(handles.GrainPoll) != nil {
		t.Error("a poll that has ended still counts")
	}
}
