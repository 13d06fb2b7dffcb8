package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/taskpool"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// The slow handler of a message needs a slot, like a task, but from another pool. If it gets none, the message stays in
// its inbox, and the shard adds an entry for the grain to its stored queue; see tasks_queue.go. The grain is not busy,
// so it serves calls, and it can be evicted. When the entry gets a slot, that slot goes to the grain's next turn.
//
// The message does not refer to its entry, and an entry is only a reason to try again. So a needless entry costs one
// turn, and a missing one only a delay, because the inbox keeps a timer. Release 0.10.0 deletes such entries, and
// relies on that timer.

const (
	// handlerLabel precedes the method in the label of a queue entry. No task has such a name.
	handlerLabel = "slow:"
	// slotTimer is the least delay of the timer of an inbox whose next message waits for a slot, in milliseconds. The
	// delay grows with the age of the message, because each try loads the grain, and adds an entry.
	slotTimer = int64(time.Minute / time.Millisecond)
)

// slotWait describes the message of an inbox that waits for a slot.
type slotWait struct {
	number uint64 // of the message
	until  int64  // when the message tries again, by the shard's clock
	// The next commit stores an entry with these fields, unless ticket is 0.
	ticket uint64
	label  record.TaskLabel

	forRerun bool // see waits_reruns.go
}

// handlerSlot is the slot of a call that processes a message. The call has it until it is completed.
type handlerSlot struct{ taskpool.Slot }

// Completed implements op.Completer.
func (h *handlerSlot) Completed(uint64, error) {
	h.Free()
	h.Release(false)
}

// beginMessage is like beginSlow for the handler of a message. It returns false if the message has to wait for a slot.
func (wt *waits) beginMessage(g *grain, c *call, handler kind.Slow, msg *message) bool {
	s := wt.shard
	slot, hasSlot := c.done.(*handlerSlot)
	// The calls of an expiring grain must not wait for a slot.
	mayWait := !hasSlot && !g.inbox().awaitedForExpiry()
	if mayWait && stopOf(handler) == lacksEntry && wt.freeReruns() <= 0 {
		wt.awaitRerun(g, msg)
		return false
	}
	if mayWait && stopOf(handler) == runsSlow {
		slotQueue := s.rt.handlerSlots.Find(c.kindIndex, msg.handler()).SlotQueue(false)
		if !s.tasks.takeSlot(slotQueue) {
			wt.awaitSlot(g, msg)
			return false
		}
		slot = new(handlerSlot)
		slot.Init(slotQueue)
	}
	if !c.takesMessage() { // c has more messages to deliver, so the handler needs its own call
		c = s.splitOff(c, inboxTurn{})
	}
	if slot != nil {
		slot.Settle(slowBytes(g, msg.bytes))
		c.done = slot
	}
	wt.beginSlow(g, c, handler, msg)
	return true
}

// slowBytes estimates the data of a slow handler. It keeps the state and the request in memory, and has a copy of each.
func slowBytes(g *grain, requestBytes int) int { return 2 * (g.stateBytes() + requestBytes) }

// awaitSlot makes the next commit add the grain to the queue. The grain must be dirty.
func (wt *waits) awaitSlot(g *grain, msg *message) {
	s := wt.shard
	now := s.now()
	g.inbox().slotWait = &slotWait{
		number: msg.number, until: now + max(slotTimer, now-msg.firstDue()),
		ticket: s.numbers.next(), label: record.TaskLabel{Task: handlerLabel + msg.handler()},
	}
	s.gate.charge(2*recordOverhead + len(g.key))
	s.mail.noteBacklog(g, g.inbox()) // the inbox now stalls later
}

// awaitsSlot reports whether a message must keep waiting for its slot. The field ib.slotWait must be set.
func (wt *waits) awaitsSlot(g *grain, ib *inbox, msg *message) bool {
	s := wt.shard
	if msg.number != ib.slotWait.number || s.now() >= ib.slotWait.until || ib.awaitedForExpiry() {
		return false
	}
	if ib.timerPassed(s.now()) {
		s.gate.markDirtyExceptState(g) // the commit reschedules the timer
	}
	return true
}

// encodeSlotWait adds the entry of an inbox to the commit, if it is new. It returns when the inbox next needs a turn, which is
// the given time unless its next message waits for a slot.
func (wt *waits) encodeSlotWait(f *commit.Buffer, g *grain, ib *inbox, due int64) int64 {
	s, w := wt.shard, ib.slotWait
	if w.ticket != 0 {
		s.tasks.putEntry(f, g, w.ticket)
		putLabel(f, w.ticket, w.label)
		w.ticket = 0
	}
	if next := ib.next(s.now()); next != nil && next.number == w.number {
		return w.until
	}
	ib.slotWait = nil
	return due
}

// useSlot deletes the entry for which an attempt has received a slot, and passes that slot to the next turn of the grain.
func (wt *waits) useSlot(g *grain, a *taskAttempt) {
	s, ib := wt.shard, g.inbox()
	s.gate.deleteRecord(record.AppendTaskQueueKey(nil, a.run.Ticket))
	s.gate.deleteRecord(record.AppendTaskLabelKey(nil, a.run.Ticket))
	s.gate.markDirtyExceptState(g) // the same commit moves the timer back
	ib.slotWait = nil
	if slot := new(handlerSlot); a.slot.HandOver(&slot.Slot) {
		ib.called = true
		ib.caller = s.queue(a.kindIndex, g.key, inboxTurn{}, slot)
	}
	s.tasks.forget(a)
}

// countedSlowBytes is the size from which the data of a call's slow handler can be refused. The limits on calls bound the others.
const countedSlowBytes = taskpool.RunBytes

// callBytes returns the memory of a slow handler that has no slot.
func callBytes(g *grain, c *call) int64 {
	requestBytes := 0
	if q, ok := c.command.(interface{ GetRequest() []byte }); ok {
		requestBytes = len(q.GetRequest())
	}
	return taskpool.RunBytes + int64(slowBytes(g, requestBytes))
}

// refuseLargeCall returns an error if there is no memory for the slow handler of a call. Each handler that waits for
// the call raises the limit, so that the outer handlers cannot use up the memory that the inner ones need.
func (wt *waits) refuseLargeCall(c *call, bytes int64) error {
	work := &wt.shard.rt.work
	used, limit := work.calls.Load(), int64(2+len(c.callers()))*work.room
	if bytes < taskpool.RunBytes+countedSlowBytes || used == 0 || used+bytes <= limit {
		return nil
	}
	return failure.New(failure.Overloaded,
		"the running slow handlers use too much of the node's memory budget: %d bytes, limit %d; try again later", used+bytes, limit).After(fullRetryAfter)
}
