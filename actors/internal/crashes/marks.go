package crashes

import "time"

// This file lets one turn run the steps of a transaction on the grains of several shards.

// awaitedFor replaces unusedFor for a mark whose transaction still waits for its other marks and shards.
const awaitedFor = 10 * time.Second

// A Mark is one of several that a turn needs at once. It is the same mark that the steps would get in a hold, so the
// evidence against a transaction adds up whichever way it runs. Its methods must be called in a turn of its shard.
type Mark struct {
	run      Run
	mayCrash bool
	entry    *entry // the result of the last Arm; nil if the run needs no mark
}

// NewMark returns the mark of a call.
func NewMark(c Call) *Mark {
	run, mayCrash := c.run()
	return &Mark{run: run, mayCrash: mayCrash}
}

// ID identifies the mark for [Ledger.Arming].
func (m *Mark) ID() uint64 { return m.run.ID }

// Arm asks for a mark, without beginning its run. After Proceed, the same turn may call [Mark.Begin]. Refuse means
// that the run has been lost before. It must then go through [Ledger.BeginCall] in a turn of its own, because a
// crash of a shared turn would not show which of its runs is guilty. Arm also refuses if the node is stopping,
// because no Wake would follow.
func (l *Ledger) Arm(m *Mark) Verdict {
	verdict := l.arm(m)
	if verdict == Wait && l.shard.Stopping() {
		return Refuse
	}
	return verdict
}

func (l *Ledger) arm(m *Mark) Verdict {
	if l.entries == nil || !m.mayCrash {
		m.entry = nil
		return Proceed
	}
	e, verdict := l.find(m.run)
	if e != nil && e.inherited {
		return Refuse
	}
	if e != nil && e.state == idle {
		verdict = l.request(e)
		e = l.entries[m.run.ID]
	}
	if e != nil && e != m.entry {
		e.awaited++
	}
	m.entry = e
	switch {
	case e == nil:
		return verdict
	case e.state == armed, e.state == returned:
		e.enter(armed)
		return Proceed
	default:
		return Wait
	}
}

// Expect asks for the mark of a call that will come to [Ledger.BeginCall] soon. It may be repeated.
func (l *Ledger) Expect(c Call) {
	m := NewMark(c)
	if e := l.entries[m.run.ID]; e != nil && e.awaited > 0 { // the call may have been counted already
		m.entry = e
	}
	l.arm(m)
}

// Arming reports whether [Shard.Wake] will bring a mark closer for which Arm has returned Wait.
func (l *Ledger) Arming(id uint64) bool {
	if l.loading {
		return true
	}
	writes := l.stored.dirty || l.stored.inFlight
	if !writes || !l.mayMark() {
		return false
	}
	if e := l.entries[id]; e != nil && !l.awaitsName {
		return e.state == arming || e.state == committing
	}
	return l.awaitsName || l.stored.arming >= maxArming
}

// Begin starts the run. Like End, it does nothing if m is nil.
func (m *Mark) Begin() {
	if m == nil || m.entry == nil {
		return
	}
	l := m.entry.ledger
	other := l.current
	l.stored.othersRan = true
	l.begin(m.entry)
	if other != nil && other.lost > m.entry.lost { // the messages of the turn inherit the greatest doubt
		l.current = other
	}
}

// End follows the turn, unless a handler does not return.
func (m *Mark) End() {
	if m == nil || m.entry == nil {
		return
	}
	m.entry.ledger.current = nil
	m.entry.end()
	m.entry = nil
}
