package actors

import (
	"cmp"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/taskpool"
	"github.com/quern-io/quern/internal/kind"
)

// This file divides the memory budget among the work in progress. There are six types of such work, and each has its
// own limit, so that none can hold up another:
//
//	work                        limit                  beyond the limit
//	task attempts               slots, and one room    the task waits in the store; see tasks_queue.go
//	slow handlers of messages   slots, and one room    the message waits in the store; see waits_slots.go
//	reruns of messages          a few for each shard   the message waits in the store; see waits_reruns.go
//	slow handlers of calls      two rooms or more      the call gets OVERLOADED
//	effects of transactions     one room               the transaction gets OVERLOADED, or LIMIT if it can never fit
//	messages in transit         one room               the turn of a message waits, and a call gets OVERLOADED
//
// A room is half of the budget. Idle grains and cached entries make way for what the work uses.

const (
	// minRoom is the room of a node with very little memory. It fits the largest effects of two holds.
	minRoom = 2 * maxEffectBytes
	// By default, each pool has one slot for each slotBytes of the budget, but at least minSlots.
	slotBytes = 32 << 10
	minSlots  = 128
	// replyReserve is the part of the budget that gives no slots to tasks. Nothing is known about the replies of a task until
	// the first one arrives, so a small node must run few enough to survive the largest replies.
	replyReserve = 24 << 20
	// outboxMessages and outboxBytes limit the outbox of a shard on a node with ample memory.
	outboxMessages = 100_000
	outboxBytes    = 64 << 20
)

// defaultSlots returns the number of slots for a part of the memory budget.
func defaultSlots(bytes int64) int { return int(max(bytes/slotBytes, minSlots)) }

// workMemory counts the bytes of the work that has no slots.
type workMemory struct {
	room         int64
	outbox       transitLimit
	calls, holds atomic.Int64
	// transitIsFull is set while the messages in transit take a room. One shard may use half of it until then.
	transitIsFull atomic.Bool
}

// transitLimit limits the messages in a shard's outbox, and those in the node's local queues.
type transitLimit struct{ n, bytes int64 }

func (l transitLimit) isReachedBy(n, bytes int64) bool { return n >= l.n || bytes >= l.bytes }

// initSlots must follow the initialization of the kinds. The argument is taskpool.Pool.Go for the tasks.
func (r *Runtime) initSlots(startTasks func(func())) {
	cfg := &r.cfg
	room := max(cfg.MemoryBudget/2, minRoom)
	r.work.room = room
	r.work.outbox = transitLimit{n: min(outboxMessages, room/2/messageOverhead), bytes: min(outboxBytes, room/2)}
	tasks := cmp.Or(cfg.TaskLimit, defaultSlots(cfg.MemoryBudget-replyReserve))
	handlers := cmp.Or(cfg.SlowHandlerLimit, defaultSlots(cfg.MemoryBudget))
	r.taskSlots = taskpool.Pool{Limit: tasks, Room: room, Go: startTasks, Unpaced: cfg.Unpaced}
	r.handlerSlots = taskpool.Pool{Limit: handlers, Room: room, Go: r.workers.Schedule}
	for _, k := range r.kinds {
		name := r.catalog.CurrentName(k.kind.Name())
		r.taskSlots.DeclareKind(name, taskNames(k.kind))
		r.handlerSlots.DeclareKind(name, slowMethods(k.kind))
	}
}

// slowMethods returns the names of a kind's methods that have slow handlers.
func slowMethods(k Kind) (names []string) {
	if measured, ok := k.(kind.Measured); ok {
		for _, h := range measured.Handlers() {
			if h.Slow && h.Role == kind.RoleMethod {
				names = append(names, h.Name)
			}
		}
	}
	return names
}

// measureWork makes the budget and the shards follow the work in progress. It runs in each sweep.
func (r *Runtime) measureWork() {
	r.budget.SetWorking(r.workBytes())
	r.work.transitIsFull.Store(r.transitMemory() >= r.work.room)
}

// workBytes returns the memory of all work in progress.
func (r *Runtime) workBytes() int64 {
	return r.taskSlots.Bytes() + r.handlerSlots.Bytes() + r.work.calls.Load() + r.work.holds.Load() + r.transitMemory()
}

// transitMemory returns the memory of the messages in transit, as the shards have last published it.
func (r *Runtime) transitMemory() int64 {
	local := &r.mail.dispatcher.local
	total := local.bytes.Load() + local.n.Load()*messageOverhead
	for _, s := range r.shards {
		total += s.counts.outboxMemory.Load()
	}
	return total
}
