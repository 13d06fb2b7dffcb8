package actors

import (
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/slots"
)

// taskLane has the entries of a shard's queue that wait in the same line for slots.
type taskLane struct {
	slots.Lane

	activation *activation
	line       *slots.Line
	reading    bool // the skipped entries are being read
	waiting    bool // the lane has asked for a slot and has not received it yet
}

func (l *taskLane) unused() bool { return !l.HasEntries() && !l.reading && !l.waiting }

// advance starts the lane's tasks for as long as it gets slots, and reads the entries that it has skipped.
func (l *taskLane) advance() {
	ts := &l.activation.tasks
	for !l.waiting && l.skipToWaiting() {
		l.waiting = !ts.shard.rt.taskSlots.Take(l.line, l)
		if !l.waiting {
			l.startNext()
		}
	}
	if after, last := l.Lacks(); after < last && !l.reading {
		own := func(entry record.QueuedTask) bool { return ts.lineOf(entry) == l.line }
		ts.readPage(after, &l.reading, func(page []record.QueuedTask) { l.CatchUp(page, last, own) })
	}
}

// GrantSlot delivers the slot that the lane has asked for. activation.post would lose the slot if the
// activation had ended.
func (l *taskLane) GrantSlot() {
	s := l.activation.owner
	s.box.post(func() {
		s.rt.taskSlots.Arrived()
		l.waiting = false
		if s.activation == l.activation && s.tasks.mayStart() && l.skipToWaiting() {
			l.startNext()
		} else {
			s.rt.taskSlots.Release(l.line, false)
		}
	})
}

// skipToWaiting drops the first entries if their tasks already have an attempt. It reports whether an
// entry remains.
func (l *taskLane) skipToWaiting() bool {
	for ; len(l.Page) > 0; l.Page = l.Page[1:] {
		if l.activation.tasks.attempts[l.Page[0].Ticket] == nil {
			return true
		}
	}
	l.Page = nil
	return false
}

// startNext gives a slot to the first entry.
func (l *taskLane) startNext() {
	ts, first := &l.activation.tasks, l.Page[0]
	l.Page = l.Page[1:]
	ts.queueTurn(ts.newAttempt(l.line, ts.shard.rt.catalog.Index(first.Kind), first.Key, first.Ticket))
}
