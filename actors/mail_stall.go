package actors

import "github.com/quern-io/quern/actors/internal/messaging"

// A sender waits only while its recipient makes progress. Without that rule, a job could wait for itself in ways that no
// search for cycles can see: a handler may say "not now", or wait in a call, until the sender has reached its last message.
//
// So whatever a turn waits for stalls once it has not moved for MailLimits.Stuck. That holds for an inbox, for the queue of one
// sender, and for the tasks of a grain. The senders then continue, and their messages wait on disk; see mail_overflow.go.
// A store that is not durable has no disk, so its senders continue only as long as the node has memory.

// patienceFactor is the ratio of mail.patience to MailLimits.Stuck.
const patienceFactor = 6

// patience returns the further milliseconds that a grain gets while its slow handler or task runs, or has named a delay,
// and while its next message waits for a slot.
func (ml *mail) patience() int64 { return patienceFactor * ml.shard.rt.cfg.Mail.Stuck.Milliseconds() }

// stallAfter returns the time at which something in an inbox stalls that was expected to move at a given time. A pause
// does not count.
func (ml *mail) stallAfter(ib *inbox, expected int64) int64 {
	s := ml.shard
	if s.outbox.Paused() || (!s.rt.durable && ml.exhaustsMemory(ib)) {
		return messaging.Never
	}
	return max(expected, ml.resumedAt) + s.rt.cfg.Mail.Stuck.Milliseconds()
}

// exhaustsMemory reports whether an inbox is large, and has all the memory that it can get.
func (ml *mail) exhaustsMemory(ib *inbox) bool {
	rt := ml.shard.rt
	return ib.queues.volume.reachesMailLimit() && (rt.lacksMemory() || 2*int64(ib.memory()) >= rt.cfg.MemoryBudget)
}

// stuckAt returns the time at which a whole inbox stalls, unless it takes a message by then.
func (ml *mail) stuckAt(g *grain, ib *inbox) int64 {
	return ml.stallSince(g, ib, max(ib.movedAt, ib.held.expectedAt))
}

// stallSince is like stallAfter, but allows for what the grain is doing. A grain that waits for another leaves it to that one to stall.
func (ml *mail) stallSince(g *grain, ib *inbox, moved int64) int64 {
	if ib.waits.line() != nil {
		return messaging.Never
	}
	if g.is(busy) || ib.attempts > 0 || ib.slotWait != nil {
		moved += ml.patience()
	}
	return ml.stallAfter(ib, moved)
}

// waitingTasks describes the tasks of a grain that have no delay, including those whose results it has yet to receive.
type waitingTasks struct {
	volume

	movedAt int64 // when one of them last ended, by the shard's clock
	// stalled stays set until they are below their limit, because they may end one by one, and each need a further turn.
	stalled bool

	byMethod map[string]volume // nil until the grain has many tasks
	surplus  map[string]int    // the surplus tasks in memory, by method; they are no part of the volume
}

// count is like inbox.count.
func (t *waitingTasks) count(msg *message, n int) {
	if msg.isSurplus() {
		t.countSurplus(msg.GetMethod(), n)
		return
	}
	t.add(msg.volume(), n)
	t.stalled = t.stalled && t.reachesMailLimit()
	if t.n == 0 {
		t.byMethod = nil
	} else if t.byMethod != nil {
		t.countMethod(msg, n)
	}
}

func (t *waitingTasks) countMethod(msg *message, n int) {
	total := t.byMethod[msg.GetMethod()]
	total.add(msg.volume(), n)
	t.byMethod[msg.GetMethod()] = total
}

func (t *waitingTasks) countSurplus(method string, n int) {
	if t.surplus == nil {
		t.surplus = make(map[string]int)
	}
	t.surplus[method] += n
	if t.surplus[method] == 0 {
		delete(t.surplus, method)
	}
}

// hasManyTasks reports whether the turn of a message must wait before it starts another task.
func (ml *mail) hasManyTasks(g *grain, ib *inbox) bool {
	return ib.tasks.reachesMailLimit() && !ml.tasksHaveStalled(g, ib)
}

// tasksHaveStalled reports whether the limit on a grain's tasks is lifted. Not all can wait on disk, so that needs memory.
func (ml *mail) tasksHaveStalled(g *grain, ib *inbox) bool {
	tasks := &ib.tasks
	tasks.stalled = tasks.reachesMailLimit() && (tasks.stalled || ml.stallSince(g, ib, tasks.movedAt) <= ml.shard.now())
	return tasks.stalled && !ml.shard.rt.lacksMemory()
}
