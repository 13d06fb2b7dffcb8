package routing

import (
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
)

// This file tells the owners which operations nobody waits for; see op.Leaver.

// withdrawCheck is the interval at which a link looks for such operations while it has any that could be withdrawn.
const withdrawCheck = 50 * time.Millisecond

// Gone implements op.Leaver.
func (j *job) Gone() bool { return j.canceled() || op.Gone(j.done) }

// Queued implements op.Queuer.
func (j *job) Queued() { op.Queued(j.done) }

// Gone implements op.Leaver.
func (i *groupedOperation) Gone() bool { return i.group.returned.Load() }

// mayWithdraw reports whether an owner would drop the operation. Only user-defined kinds queue their calls.
func mayWithdraw(m *handles.Method) bool {
	return m != invoke.GrainPoll && (m.Kind == invoke.KindGrain || m.Kind == handles.KindTransaction)
}

// encodeWithdrawals adds a withdrawal for each job whose caller has gone. The frame must be sealed before l.mu
// is released, because a reply frees an ID for another job.
func (l *link) encodeWithdrawals() {
	room := int(l.hello.GetMaxFrameBytes())/2 - len(l.head) - len(l.operations)
	remaining := false
	for i, watched := range l.withdrawable {
		switch {
		case !watched:
			continue
		case len(l.last) < room && l.jobs[i].Gone():
			l.withdrawable[i] = false
			l.last = wire.AppendWithdrawal(l.last, l.jobs[i].id, 0)
		default:
			remaining = true
		}
	}
	l.withdrawDue, l.withdrawArmed = false, false
	if remaining {
		l.withdrawLater()
	}
}

// withdrawLater makes the writer call encodeWithdrawals after withdrawCheck. l.mu must be held.
func (l *link) withdrawLater() {
	if l.withdrawArmed {
		return
	}
	l.withdrawArmed = true
	time.AfterFunc(withdrawCheck, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.withdrawDue = true
		l.signal()
	})
}
