package actors

import (
	"strings"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// The result of a task cannot wait for room, because only results make room. So the results of a crawl start any number of
// tasks. Those for which the grain has no room are surplus. A surplus task has no due time, so it waits like a message of the
// grain to itself, in a queue that can overflow. Its turn replaces it by an ordinary task.
//
// Each of a kind's tasks has its own queue and its own room, so that none waits behind the backlog of another. A task that
// was started with a name or a delay is never surplus, because it must be found in memory.

// isSurplus reports whether the message is a task that waits for room in its inbox.
func (msg *message) isSurplus() bool { return record.IsSurplusTask(&msg.MessageRecord) }

// mayBeSurplus reports whether a turn has started a task that can wait on disk. Ask only if it would have to.
func (ml *mail) mayBeSurplus(sent *kind.Message) bool {
	return sent.Timeout != 0 && sent.Name == "" && sent.Due <= ml.shard.now() && ml.shard.rt.useNewForms()
}

// mustBeSurplus reports whether a new task finds no room, or would overtake earlier ones that wait for it.
func (ml *mail) mustBeSurplus(g *grain, ib *inbox, method string) bool {
	return ib.tasks.surplus[method] > 0 || ib.overflow.hasTasks(method) || !ml.hasRoomForTask(g, ib, method)
}

// hasRoomForTask reports whether an inbox may keep one more task with the given method in memory.
func (ml *mail) hasRoomForTask(g *grain, ib *inbox, method string) bool {
	tasks := &ib.tasks
	switch {
	case ib.pinsTooMuch():
		return false
	case !ml.takeTheirShare(tasks.volume) || !ml.takeTheirShare(ib.tasksWith(method)):
		return true
	default: // they may be waiting for the surplus ones
		return ml.stallSince(g, ib, tasks.movedAt) <= ml.shard.now() && !ml.shard.rt.lacksMemory()
	}
}

// takeTheirShare reports whether some tasks take as much of an inbox as the backlog for which messages wait.
func (ml *mail) takeTheirShare(tasks volume) bool {
	isLarge := tasks.reachesMailLimit() || (ml.shard.rt.lacksMemory() && (tasks.n >= mailLimit/scarcity || tasks.bytes >= mailBytes/scarcity))
	return ml.fullnessOf(tasks.n, tasks.bytes, isLarge) >= largeFullness
}

// scarcity divides what each grain may keep of its tasks while the node lacks memory.
const scarcity = 16

// surplusPage returns how many surplus tasks with one method are in memory at a time.
func (ml *mail) surplusPage() volume {
	rt := ml.shard.rt
	if rt.lacksMemory() {
		return volume{n: max(1, rt.cfg.Mail.Page/scarcity), bytes: mailBytes / scarcity}
	}
	return volume{n: rt.cfg.Mail.Page, bytes: mailBytes}
}

// tasksWith returns the part of inbox.tasks that has a method.
func (ib *inbox) tasksWith(method string) volume {
	if ib.tasks.byMethod == nil {
		ib.tasks.byMethod = make(map[string]volume)
		for msg := range ib.schedule.All {
			if msg.reminder && msg.GetTask() != nil && !msg.scheduled() {
				ib.tasks.countMethod(msg, 1)
			}
		}
	}
	return ib.tasks.byMethod[method]
}

// keepSurplus adds a new task to the end of its queue.
func (ml *mail) keepSurplus(g *grain, ib *inbox, msg *message) {
	msg.DueAtMs = 0
	ib.noteForExpiry(g, msg)
	if ml.keepOrOverflow(g, ib, msg) {
		ml.scheduleTurn(ml.shard.rt.catalog.StoredIndex(g.kind.kind.Name()), g)
	}
}

// admitSurplus is the turn of a surplus task.
func (ml *mail) admitSurplus(g *grain, ib *inbox, msg *message) {
	if !ml.hasRoomForTask(g, ib, msg.GetMethod()) {
		ml.await(g, ib, msg, kind.Address{Key: msg.GetMethod()})
		return
	}
	task := ml.forward(msg)
	task.Task = msg.GetTask()
	record.AdmitSurplusTask(&task.MessageRecord)
	ml.remove(g, ib, msg)
	ml.keepTask(g, ib, task)
	ml.enqueueTask(g, task)
}

// isTaskRoom reports whether an address takes the place of a recipient for surplus tasks. Its key is then their method.
func isTaskRoom(at kind.Address) bool {
	return at.Kind == "" && strings.HasPrefix(at.Key, kind.TaskPrefix)
}

// surplusTasks returns the surplus tasks that are in memory.
func (ib *inbox) surplusTasks(g *grain) (found []*message) {
	if len(ib.tasks.surplus) == 0 {
		return nil
	}
	for q := range ib.queues.from(g.key) {
		if q.first().isSurplus() {
			found = append(found, q.messages...)
		}
	}
	return found
}

// hasTasks reports whether surplus tasks with the given method are only in the store, and have not been canceled.
func (o *overflow) hasTasks(method string) bool {
	if o == nil {
		return false
	}
	sp := o.senders[keyID{kind: method}]
	return sp != nil && sp.from <= sp.last && sp.last > o.markedUpTo(record.CanceledTasks)
}

// anySurplus returns the method of a surplus task, or "" if the grain has none.
func (ib *inbox) anySurplus() string {
	for method := range ib.tasks.surplus {
		return method
	}
	if ib.overflow != nil {
		for sender, sp := range ib.overflow.senders {
			if sp.ofTasks && ib.overflow.hasTasks(sender.kind) {
				return sender.kind
			}
		}
	}
	return ""
}

// cancelSurplus removes the surplus tasks of a grain that is being deleted.
func (ml *mail) cancelSurplus(g *grain, ib *inbox) {
	for _, msg := range ib.surplusTasks(g) {
		ml.remove(g, ib, msg)
	}
	ml.markSurplus(g, ib, record.CanceledTasks)
}

// markSurplus stores a mark for the surplus tasks that are only in the store, if there are any.
func (ml *mail) markSurplus(g *grain, ib *inbox, mark uint64) {
	if ib.overflow != nil && ib.anySurplus() != "" {
		ml.markOverflow(g, ib, mark, ml.shard.numbers.latest())
	}
}
