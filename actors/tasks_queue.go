package actors

import (
	"context"
	"log/slog"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
)

// Each shard stores a queue with one entry for each task that is waiting for a slot or running. An
// entry is written and deleted in the same commit as its task, and its key is the task's ticket.
// Tickets increase, so the shard reads the queue in order, one page at a time. A waiting task
// therefore needs no memory. A task that is not due yet, such as one that is waiting to be retried,
// is not in the queue. It has a timer, like any reminder.

const (
	// taskPage is the number of entries that a shard reads at a time.
	taskPage = 128
	// These times are in milliseconds; see tasks.rescan and tasks.rescanIfDue.
	lastRescanDelay = 16_000
	scanPatience    = 300_000
)

// taskQueue is the part of the stored queue that a shard has in memory.
type taskQueue struct {
	page []record.QueuedTask
	// cursor is the highest ticket that has been read. The field "more" is set if the store may
	// have waiting tasks beyond the cursor. The field "added" is set if the commit in flight adds a
	// waiting task.
	cursor      uint64
	more, added bool
	reading     bool
	waiting     bool // the shard has asked for a slot and has not received it yet
	// rescanAt is when the shard reads the queue again from the start, by the shard's clock, or 0.
	// rescanned is when the shard last did so, or 0, and rescanDelay is the latest delay.
	rescanAt, rescanned, rescanDelay int64
}

func (q *taskQueue) committed() { q.more, q.added = q.more || q.added, false }

// enqueue is called when a task has received a ticket. It claims an attempt at once if a slot is
// free and no earlier task of the shard is known to be waiting.
func (ts *tasks) enqueue(g *grain, msg *message) {
	s := ts.shard
	if len(ts.queue.page) > 0 || !ts.mayStart() || !s.rt.taskSlots.Take(nil) {
		return
	}
	a := ts.newAttempt(s.rt.catalog.Index(g.kind.kind.Name()), g.key, msg.GetTask().GetTicket())
	if ts.inGrace() { // HoldTasks may have just counted the attempts without this one
		ts.forget(a)
		return
	}
	ts.claim(a, g, msg)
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
	if start := len(f.Arena); ticket != 0 {
		f.Arena = record.AppendTaskQueueKey(f.Arena, ticket)
		middle := len(f.Arena)
		f.Arena = record.AppendTaskQueueValue(f.Arena, g.kind.kind.Name(), g.key)
		f.Add(start, middle, false)
		ts.queue.added = ts.queue.added || ts.attempts[ticket] == nil
	}
	msg.storedTicket = ticket
}

// advance starts waiting tasks for as long as slots are free. It is called at the end of a batch.
func (ts *tasks) advance() {
	s, q := ts.shard, &ts.queue
	if len(ts.changed) > 0 && !s.rt.gated { // like replies, attempts do not wait for a store that is not durable
		ts.apply(&ts.changed)
	}
	if (!q.more && len(q.page) == 0) || !ts.mayStart() {
		return
	}
	for !q.waiting && ts.skipToWaiting() {
		if q.waiting = !s.rt.taskSlots.Take(s.activation); !q.waiting {
			ts.startNext()
		}
	}
	if q.more && !q.reading && len(q.page) <= taskPage/2 {
		ts.readPage()
	}
}

// GrantSlot delivers the slot that the activation has asked for. activation.post would lose the slot
// if the activation had ended.
func (a *activation) GrantSlot() {
	s, ts := a.owner, &a.tasks
	s.box.post(func() {
		s.rt.taskSlots.Arrived()
		ts.queue.waiting = false
		if s.activation == a && ts.mayStart() && ts.skipToWaiting() {
			ts.startNext()
		} else {
			s.rt.taskSlots.Release()
		}
	})
}

// skipToWaiting drops the first entries of the page if their tasks already have an attempt, or
// belong to a kind that this node does not serve. It reports whether an entry remains.
func (ts *tasks) skipToWaiting() bool {
	for q := &ts.queue; len(q.page) > 0; q.page = q.page[1:] {
		if first := q.page[0]; ts.attempts[first.Ticket] == nil && ts.shard.rt.catalog.Index(first.Kind) >= 0 {
			return true
		}
	}
	ts.queue.page = nil
	return false
}

// startNext gives a slot to the first entry of the page.
func (ts *tasks) startNext() {
	first := ts.queue.page[0]
	ts.queue.page = ts.queue.page[1:]
	ts.queueTurn(ts.newAttempt(ts.shard.rt.catalog.Index(first.Kind), first.Key, first.Ticket))
}

// readPage starts to read the entries after the cursor.
func (ts *tasks) readPage() {
	s, q := ts.shard, &ts.queue
	q.reading, q.more = true, false
	after := q.cursor
	s.activation.readStore(func(ctx context.Context) func() {
		page, err := s.reader().readTaskQueue(ctx, after)
		return func() {
			switch q.reading = false; {
			case err != nil:
				s.logFailedRead("cannot read the task queue; retrying", err)
				ts.rescan()
			case len(page) > 0 && q.cursor == after: // a rescan may have reset the cursor
				q.page = append(q.page, page...)
				q.cursor = page[len(page)-1].Ticket
				q.more = q.more || len(page) == taskPage
			}
		}
	})
}

func (r shardReader) readTaskQueue(ctx context.Context, after uint64) (page []record.QueuedTask, err error) {
	err = r.scanRecords(ctx, record.AppendTaskQueueKey(nil, after+1), []byte{record.TableTaskQueue + 1}, func(key, value []byte) bool {
		if entry, ok := record.ParseQueuedTask(key, value); ok {
			page = append(page, entry)
		} else {
			r.log.ErrorContext(ctx, "task queue record ignored", slog.Any("shard", r.shard), slog.Any("err", record.ErrKey), host.Damaged)
		}
		return len(page) < taskPage
	})
	return page, err
}

// rescan makes the shard read the queue from the start after a delay, because the cursor may have
// passed a task that has no attempt. The delay doubles while the rescans follow each other closely,
// as they do if a grain cannot be loaded.
func (ts *tasks) rescan() {
	s, q := ts.shard, &ts.queue
	if q.rescanAt != 0 || !s.rt.kinds.hasTasks() {
		return
	}
	if q.rescanDelay = min(2*q.rescanDelay, lastRescanDelay); s.now()-q.rescanned > lastRescanDelay {
		q.rescanDelay = taskRetry
	}
	q.rescanAt = s.now() + q.rescanDelay
	ts.sweepAt(q.rescanAt)
}

// rescanIfDue starts a rescan that is due. It first lets the current scan of the queue continue for
// up to scanPatience, because otherwise the cursor might never get past the tasks that cannot start.
func (ts *tasks) rescanIfDue(now int64) {
	switch q := &ts.queue; {
	case q.rescanAt == 0 || q.rescanAt > now:
	case (q.more || q.reading || len(q.page) > 0) && now-q.rescanned < scanPatience:
		q.rescanAt = now + taskRetry
	default:
		q.page = nil
		q.cursor = 0
		q.more = true
		q.rescanAt, q.rescanned = 0, now
	}
}
