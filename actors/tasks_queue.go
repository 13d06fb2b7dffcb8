package actors

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/proof"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/taskpool"
	"github.com/quern-io/quern/internal/sys/backoff"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// Each shard stores a queue with one entry for each task that is waiting for a slot or running. An
// entry is written and deleted in the same commit as its task, and its key is the task's ticket.
// Tickets increase, so the shard reads the queue in order, one page at a time. A waiting task
// therefore needs no memory. A task that is not due yet, such as one that is waiting to be retried,
// is not in the queue. It has a timer, like any reminder.
//
// The shard reads to the end of the queue even if no slot is free, and sorts the entries into subqueues by
// their labels, so that no task waits behind tasks of another name. A subqueue that is full only remembers
// the range of the entries that it has skipped, and reads that range again when it has room. The next
// activation inherits the subqueues; see tasks_proof.go.
//
// The queue also has an entry for each grain whose next message waits for a slot; see waits_slots.go. The attempt
// of such an entry ends as soon as the grain is loaded.

const (
	// These times are in milliseconds; see tasks.rescan and tasks.rescanIfDue.
	lastRescanDelay  = 16_000
	queueScanTimeout = 300_000
)

// taskQueue is the part of the stored queue that a shard has in memory.
type taskQueue struct {
	subqueues []*taskSubqueue // only those that are in use
	// cursor is the highest ticket that has been read. The field "more" is set if the store may
	// have waiting tasks beyond the cursor. The field "added" is set if the commit in flight adds a
	// waiting task.
	cursor      uint64
	more, added bool
	reading     bool // the entries after the cursor are being read
	reads       int  // the reads in progress, including those of the subqueues
	scan        int  // counts the rescans; a read that began before the latest one is obsolete
	// rescanAt is when the shard reads the queue again from the start, by the shard's clock, or 0.
	// rescanned is when the shard last did so, or 0, and rescanDelay is the latest delay.
	rescanAt, rescanned, rescanDelay int64
}

func (q *taskQueue) committed() { q.more, q.added = q.more || q.added, false }

// expectsSlot reports whether a slot may be on its way to a subqueue.
func (q *taskQueue) expectsSlot() bool {
	return slices.ContainsFunc(q.subqueues, func(l *taskSubqueue) bool { return l.waiting && l.slotQueue.Pool().Handing() })
}

// scanning reports whether the shard knows of entries that it has not tried to start yet.
func (q *taskQueue) scanning() bool {
	return q.more || q.reading || slices.ContainsFunc(q.subqueues, (*taskSubqueue).HasEntries)
}

// subqueue returns the subqueue of a slot queue, or nil if that subqueue is not in use.
func (q *taskQueue) subqueue(slotQueue *taskpool.SlotQueue) *taskSubqueue {
	for _, l := range q.subqueues {
		if l.slotQueue == slotQueue {
			return l
		}
	}
	return nil
}

// label returns the label of a task's entry in the queue.
func (msg *message) label() record.TaskLabel {
	return record.TaskLabel{Task: msg.handler(), Retry: msg.GetFailures() > 0}
}

// enqueue is called when a task has received a ticket. It claims an attempt at once if the task may have
// a slot and no earlier task of its subqueue is known to be waiting.
func (ts *tasks) enqueue(g *grain, msg *message) {
	s := ts.shard
	kindIndex := s.rt.catalog.StoredIndex(g.kind.kind.Name())
	slotQueue := s.rt.taskSlots.Find(kindIndex, msg.handler()).SlotQueue(msg.label().Retry)
	if !ts.mayStart() || !ts.hasRoom(slotQueue) || !ts.takeSlot(slotQueue) {
		return
	}
	a := ts.newAttempt(slotQueue, kindIndex, g.key, msg.GetTask().GetTicket())
	switch {
	case s.rt.life.noAttempts.Load(): // Runtime.EndTasks may have just counted the attempts without this one
		ts.forget(a)
	case !s.admission.decide(&admissionRequest{at: atTask, grain: g, message: msg}).admitted():
		ts.queueTurn(a) // that turn asks again, with a call that can wait
	default:
		ts.claim(a, g, msg)
	}
}

// takeSlot takes a slot, unless none is free or an earlier entry is known to be waiting. It reports whether it has.
func (ts *tasks) takeSlot(slotQueue *taskpool.SlotQueue) bool {
	l := ts.queue.subqueue(slotQueue)
	return (l == nil || !l.HasEntries()) && slotQueue.Pool().Take(slotQueue, nil)
}

// encodeEntry adds to the commit the records that keep the queue consistent with a task.
func (ts *tasks) encodeEntry(f *commit.Buffer, g *grain, msg *message) {
	ticket := msg.GetTask().GetTicket()
	if msg.gone {
		ticket = 0
	}
	if ticket == msg.storedTicket {
		return
	}
	if start := len(f.Arena); msg.storedTicket != 0 {
		f.Arena = record.AppendTaskQueueKey(f.Arena, msg.storedTicket)
		f.Add(start, len(f.Arena), true)
	}
	if ticket != 0 {
		ts.putEntry(f, g, ticket)
	}
	ts.encodeLabel(f, g, msg, ticket)
	msg.storedTicket = ticket
}

// putEntry adds an entry of the queue to the commit.
func (ts *tasks) putEntry(f *commit.Buffer, g *grain, ticket uint64) {
	start := len(f.Arena)
	f.Arena = record.AppendTaskQueueKey(f.Arena, ticket)
	middle := len(f.Arena)
	f.Arena = record.AppendTaskQueueValue(f.Arena, g.kind.kind.Name(), g.key)
	f.Add(start, middle, false)
	ts.queue.added = ts.queue.added || ts.attempts[ticket] == nil
}

// encodeLabel adds to the commit the records that move a task's label to the given ticket, which may be 0.
func (ts *tasks) encodeLabel(f *commit.Buffer, g *grain, msg *message, ticket uint64) {
	rt, label := ts.shard.rt, msg.label()
	if !label.Retry && !rt.taskSlots.HasSeveral(rt.catalog.StoredIndex(g.kind.kind.Name())) {
		return // the entry finds its slot queue without a label
	}
	if start := len(f.Arena); msg.storedTicket != 0 {
		f.Arena = record.AppendTaskLabelKey(f.Arena, msg.storedTicket)
		f.Add(start, len(f.Arena), true)
	}
	if ticket != 0 {
		putLabel(f, ticket, label)
	}
}

// putLabel adds the label of an entry to the commit.
func putLabel(f *commit.Buffer, ticket uint64, label record.TaskLabel) {
	start := len(f.Arena)
	f.Arena = record.AppendTaskLabelKey(f.Arena, ticket)
	middle := len(f.Arena)
	f.Arena = label.Append(f.Arena)
	f.Add(start, middle, false)
}

// entryBytes returns the size of the records that encodeEntry writes for a new task, and of the runner that a claim adds.
func (ts *tasks) entryBytes(g *grain, msg *message) int {
	rt, name := ts.shard.rt, g.kind.kind.Name()
	size := storage.RecordOverhead + len(record.AppendTaskQueueValue(record.AppendTaskQueueKey(nil, 0), name, g.key))
	size += (&storev1.TaskRecord{Runner: rt.runner()}).SizeVT()
	if rt.taskSlots.HasSeveral(rt.catalog.StoredIndex(name)) {
		size += storage.RecordOverhead + len(msg.label().Append(record.AppendTaskLabelKey(nil, 0)))
	}
	return size
}

// advance starts waiting tasks for as long as slots are free. It is called at the end of a batch.
func (ts *tasks) advance() {
	q := &ts.queue
	ts.applyEarly()
	if (!q.more && len(q.subqueues) == 0) || !ts.mayStart() {
		return
	}
	for _, l := range q.subqueues {
		l.advance()
	}
	q.subqueues = slices.DeleteFunc(q.subqueues, (*taskSubqueue).unused)
	if q.more && !q.reading {
		q.more = false
		ts.readPage(q.cursor, &q.reading, ts.distribute)
	}
}

// distribute passes the entries after the cursor to their subqueues.
func (ts *tasks) distribute(page []record.QueuedTask) {
	q := &ts.queue
	q.more = q.more || len(page) == taskpool.PageSize
	for _, entry := range page {
		q.cursor = entry.Ticket
		class := proof.TaskClassOf(entry)
		switch slotQueue := ts.slotQueueFor(class); {
		case slotQueue == nil:
			ts.proof.addUnserved(proof.TaskSpan{TaskClass: class, After: entry.Ticket - 1, Last: entry.Ticket})
		case ts.attempts[entry.Ticket] == nil:
			ts.useSubqueue(slotQueue).Add(entry)
		}
	}
}

// useSubqueue returns the subqueue of a slot queue, which it adds if necessary.
func (ts *tasks) useSubqueue(slotQueue *taskpool.SlotQueue) *taskSubqueue {
	l := ts.queue.subqueue(slotQueue)
	if l == nil {
		l = &taskSubqueue{activation: ts.shard.activation, slotQueue: slotQueue}
		ts.queue.subqueues = append(ts.queue.subqueues, l)
	}
	return l
}

// slotQueueFor returns the slot queue in which the entries of a class wait, or nil if this node does not serve their kind.
func (ts *tasks) slotQueueFor(class proof.TaskClass) *taskpool.SlotQueue {
	rt := ts.shard.rt
	kindIndex := rt.catalog.Index(class.Kind)
	if kindIndex < 0 {
		return nil
	}
	if method, ok := strings.CutPrefix(class.Task, handlerLabel); ok {
		return rt.handlerSlots.Find(kindIndex, method).SlotQueue(false)
	}
	return rt.taskSlots.Find(kindIndex, class.Task).SlotQueue(class.Retry)
}

// readPage starts to read the entries after a ticket, and sets *reading until that read has ended.
func (ts *tasks) readPage(after uint64, reading *bool, take func([]record.QueuedTask)) {
	s, q := ts.shard, &ts.queue
	*reading = true
	q.reads++
	scan := q.scan
	s.activation.readStore(func(ctx context.Context) func() {
		page, strays, err := taskpool.ReadPage(ctx, s.reader().scanRecords, s.rt.log.With(slog.Any("shard", s.id)), after)
		return func() {
			*reading = false
			q.reads--
			if err != nil {
				s.logFailedRead("cannot read the task queue; retrying", err)
				q.forgetSkipped()
				ts.rescan()
				return
			}
			for _, ticket := range strays {
				s.gate.deleteRecord(record.AppendTaskLabelKey(nil, ticket))
			}
			if q.scan == scan {
				take(page)
				ts.noteRead(len(page))
			}
		}
	})
}

// forgetSkipped keeps the subqueues from reading the store until the next rescan.
func (q *taskQueue) forgetSkipped() {
	for _, l := range q.subqueues {
		l.ForgetSkipped()
	}
}

// rescan makes the shard read the queue from the start after a delay, because the cursor may have
// passed a task that has no attempt. The delay doubles while the rescans follow each other closely,
// as they do if a grain cannot be loaded.
func (ts *tasks) rescan() {
	s, q := ts.shard, &ts.queue
	if q.rescanAt != 0 || !s.rt.kinds.needsSlots() {
		return
	}
	q.rescanDelay = backoff.Grow(q.rescanDelay, taskRetry, lastRescanDelay)
	if s.now()-q.rescanned > lastRescanDelay {
		q.rescanDelay = taskRetry
	}
	q.rescanAt = s.now() + q.rescanDelay
	ts.sweepAt(q.rescanAt)
}

// rescanIfDue starts a rescan that is due. It first lets the current scan of the queue continue for
// up to queueScanTimeout, because otherwise the cursor might never get past the tasks that cannot start.
func (ts *tasks) rescanIfDue(now int64) {
	switch q := &ts.queue; {
	case q.rescanAt == 0 || q.rescanAt > now:
	case q.scanning() && now-q.rescanned < queueScanTimeout:
		q.rescanAt = now + taskRetry
	default:
		for _, l := range q.subqueues {
			l.Page = nil
		}
		q.forgetSkipped()
		q.scan++
		q.cursor = 0
		q.more = true
		q.rescanAt, q.rescanned = 0, now
	}
}

// taskSubqueue has the entries of a shard's queue that wait in the same slot queue.
type taskSubqueue struct {
	taskpool.Subqueue

	activation *activation
	slotQueue  *taskpool.SlotQueue
	reading    bool // the skipped entries are being read
	waiting    bool // the subqueue has asked for a slot and has not received it yet
}

func (l *taskSubqueue) unused() bool { return !l.HasEntries() && !l.reading && !l.waiting }

// advance starts the subqueue's tasks for as long as it gets slots and memory, and reads the entries that it has skipped.
func (l *taskSubqueue) advance() {
	ts := &l.activation.tasks
	for !l.waiting && l.skipToWaiting() && l.mayLoad() {
		l.waiting = !l.slotQueue.Pool().Take(l.slotQueue, l)
		if !l.waiting {
			l.startNext()
		}
	}
	if after, last := l.Lacks(); after < last && !l.reading {
		own := func(entry record.QueuedTask) bool {
			return ts.attempts[entry.Ticket] == nil && ts.slotQueueFor(proof.TaskClassOf(entry)) == l.slotQueue
		}
		ts.readPage(after, &l.reading, func(page []record.QueuedTask) { l.CatchUp(page, last, own) })
	}
}

// mayLoad reports whether another attempt may ask for its grain, whose size is unknown until it has been loaded.
func (l *taskSubqueue) mayLoad() bool {
	ts := &l.activation.tasks
	return ts.loading < ts.shard.residents.loadLength() && ts.hasRoom(l.slotQueue)
}

// GrantSlot delivers the slot that the subqueue has asked for. activation.post would lose the slot if the
// activation had ended.
func (l *taskSubqueue) GrantSlot() {
	s, pool := l.activation.owner, l.slotQueue.Pool()
	s.box.post(func() {
		pool.Arrived()
		l.waiting = false
		if s.activation == l.activation && s.tasks.mayStart() && l.skipToWaiting() {
			l.startNext()
		} else {
			pool.Release(l.slotQueue, false)
		}
	})
}

// skipToWaiting drops the first entries if their tasks already have an attempt. It reports whether an
// entry remains.
func (l *taskSubqueue) skipToWaiting() bool {
	for ; len(l.Page) > 0; l.Page = l.Page[1:] {
		if l.activation.tasks.attempts[l.Page[0].Ticket] == nil {
			return true
		}
	}
	l.Page = nil
	return false
}

// startNext gives a slot to the first entry.
func (l *taskSubqueue) startNext() {
	ts, first := &l.activation.tasks, l.Page[0]
	l.Page = l.Page[1:]
	ts.queueTurn(ts.newAttempt(l.slotQueue, ts.shard.rt.catalog.Index(first.Kind), first.Key, first.Ticket))
}
