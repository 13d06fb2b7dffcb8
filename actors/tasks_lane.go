package actors

import (
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/slots"
)

// taskLane has the entries of a shard's queue that wait in the same line for slots.
type taskLane struct {
	activation *activation
	line       *slots.Line
	page       []record.QueuedTask // ordered by ticket; fewer than two pages
	// If cursor is below lastSkipped, the lane has further entries in the store, whose tickets are above
	// cursor and at most lastSkipped.
	cursor, lastSkipped uint64
	reading             bool // those entries are being read
	waiting             bool // the lane has asked for a slot and has not received it yet
}

func (l *taskLane) behind() bool { return l.cursor < l.lastSkipped }

func (l *taskLane) hasEntries() bool { return len(l.page) > 0 || l.behind() }

func (l *taskLane) unused() bool { return !l.hasEntries() && !l.reading && !l.waiting }

// add takes an entry whose ticket is higher than those of all earlier entries.
func (l *taskLane) add(entry record.QueuedTask) {
	switch {
	case l.behind():
		l.lastSkipped = entry.Ticket
	case len(l.page) >= taskPage:
		l.cursor, l.lastSkipped = entry.Ticket-1, entry.Ticket
	default:
		l.page = append(l.page, entry)
	}
}

// advance starts the lane's tasks for as long as it gets slots, and reads the entries that it has skipped.
func (l *taskLane) advance() {
	ts := &l.activation.tasks
	for !l.waiting && l.skipToWaiting() {
		l.waiting = !ts.shard.rt.taskSlots.Take(l.line, l)
		if !l.waiting {
			l.startNext()
		}
	}
	if l.behind() && !l.reading && len(l.page) <= taskPage/2 {
		last := l.lastSkipped // the read may miss the entries that are skipped from now on
		ts.readPage(l.cursor, &l.reading, func(page []record.QueuedTask) { l.catchUp(page, last) })
	}
}

// catchUp takes the lane's own entries, up to the ticket last, from the page that follows its cursor.
func (l *taskLane) catchUp(page []record.QueuedTask, last uint64) {
	for _, entry := range page {
		if entry.Ticket <= last && l.activation.tasks.lineOf(entry) == l.line {
			l.page = append(l.page, entry)
		}
	}
	if len(page) == taskPage {
		last = min(last, page[taskPage-1].Ticket)
	}
	l.cursor = last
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
	for ; len(l.page) > 0; l.page = l.page[1:] {
		if l.activation.tasks.attempts[l.page[0].Ticket] == nil {
			return true
		}
	}
	l.page = nil
	return false
}

// startNext gives a slot to the first entry.
func (l *taskLane) startNext() {
	ts, first := &l.activation.tasks, l.page[0]
	l.page = l.page[1:]
	ts.queueTurn(ts.newAttempt(l.line, ts.shard.rt.catalog.Index(first.Kind), first.Key, first.Ticket))
}
