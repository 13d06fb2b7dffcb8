package taskpool

import (
	"log/slog"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
)

const (
	// shareFactor is how many slots a task may have for each one that it leaves free.
	shareFactor = 7
	// retryRate is the number of credits that a task earns per second, and the most that it can save.
	retryRate = 100
	// refillEvery is how often the retries that wait receive new credits.
	refillEvery = 100 * time.Millisecond
	// backlogGap is how long a slot queue must be empty for its backlog to count as ended. A shard leaves the
	// slot queue whenever it receives a slot, and joins it again if it has further tasks.
	backlogGap = time.Second
)

// Task is the share of one declared task. Pool.mu guards its unexported fields.
type Task struct {
	// Kind and Name identify the task. Both are empty for the attempts whose task is unknown.
	Kind, Name string

	logs       [logTopics]host.LogQuota // each has its own mutex
	slotQueues [2]SlotQueue             // for first attempts and for retries
	pool       *Pool
	used       int
	// bytes is the known memory of the runs. expected is the further memory that each unsettled run is assumed to
	// need, and is a mean of as many runs as samples says. load is the total of the known and the expected memory.
	bytes, expected, samples, load int64
	unsettled                      int
	// spent is the number of credits that the task had used up at the time in the field earned.
	spent  float64
	earned time.Time
}

// SlotQueue is where shards wait for the first attempts of a task, or for its retries.
type SlotQueue struct {
	task    *Task
	paced   bool      // the attempts need credits
	waiting []waiter  // oldest first; at most one for each activation of a shard
	since   time.Time // when the current or the latest backlog began
	served  time.Time // when a waiter last left
}

type waiter struct {
	Waiter

	arrival uint64 // see Pool.arrived
}

// Declare adds a task to the pool.
func (p *Pool) Declare(kind, name string) *Task {
	t := &Task{Kind: kind, Name: name, pool: p}
	t.slotQueues[0] = SlotQueue{task: t}
	t.slotQueues[1] = SlotQueue{task: t, paced: !p.Unpaced}
	p.tasks = append(p.tasks, t)
	if name != "" {
		p.declared++
		p.idle++
	}
	return t
}

// SlotQueue returns the slot queue for the task's first attempts, or for its retries.
func (t *Task) SlotQueue(retries bool) *SlotQueue {
	if retries {
		return &t.slotQueues[1]
	}
	return &t.slotQueues[0]
}

// Pool returns the pool that has the slot queue.
func (l *SlotQueue) Pool() *Pool { return l.task.pool }

// Take takes a slot, and reports whether the slot queue may have one now. If it may not and w is not nil,
// w is granted a slot later, on another goroutine. It must then call Arrived.
func (p *Pool) Take(l *SlotQueue, w Waiter) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(l.waiting) == 0 && p.open(l) {
		p.occupy(l)
		return true
	}
	if w == nil {
		return false
	}
	if len(l.waiting) == 0 && time.Since(l.served) > backlogGap {
		l.since = time.Now()
	}
	p.arrived++
	p.waiters++
	l.waiting = append(l.waiting, waiter{w, p.arrived})
	p.grant()
	p.watchForStall()
	return false
}

// Release frees a slot that was taken for the slot queue, and has no [Slot]. The last argument is true if the attempt has failed.
func (p *Pool) Release(l *SlotQueue, failed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.task.unsettled--
	p.vacate(l.task)
	p.ended(l, failed)
}

// vacate reverses occupy, except for the credit and Task.unsettled. The caller must hold p.mu.
func (p *Pool) vacate(t *Task) {
	p.used--
	t.used--
	if t.used == 0 && t.Name != "" {
		p.idle++
	}
}

// ended refunds the credit of a retry that has not failed, and grants the free slots. The caller must hold p.mu.
func (p *Pool) ended(l *SlotQueue, failed bool) {
	t := l.task
	if l.paced && !failed {
		t.spent = max(0, t.spent-1)
	}
	t.recount()
	p.grant()
}

// open reports whether the slot queue may take a slot. The caller must hold p.mu.
func (p *Pool) open(l *SlotQueue) bool { return p.hasRoom(l.task) && (!l.paced || l.task.hasCredit()) }

func (p *Pool) hasRoom(t *Task) bool {
	free := p.Limit - p.used
	if t.used > 0 && !p.hasMemory(t) {
		return false
	}
	if t.used == 0 || p.declared <= 1 {
		return free > 0
	}
	setAside := min(p.idle, p.Limit/2) // a program may declare more tasks than it has slots
	return t.used/shareFactor < free-setAside
}

func (p *Pool) hasMemory(t *Task) bool {
	return p.Room == 0 || t.load/shareFactor < p.Room-p.load-t.expected
}

func (t *Task) hasCredit() bool {
	now := time.Now()
	t.spent = max(0, t.spent-retryRate*now.Sub(t.earned).Seconds())
	t.earned = now
	return t.spent <= retryRate-1
}

// occupy gives a slot to a slot queue that is open. The caller must hold p.mu.
func (p *Pool) occupy(l *SlotQueue) {
	t := l.task
	if t.used == 0 && t.Name != "" {
		p.idle--
	}
	p.used++
	t.used++
	t.unsettled++
	t.recount()
	if l.paced {
		t.spent++
	}
}

// grant passes slots to waiters for as long as their slot queues are open. The caller must hold p.mu.
func (p *Pool) grant() {
	for p.waiters > 0 {
		l := p.nextToServe()
		if l == nil {
			return
		}
		to := l.waiting[0].Waiter
		l.waiting[0] = waiter{}
		l.waiting = l.waiting[1:]
		l.served = time.Now()
		p.waiters--
		p.handed++
		p.occupy(l)
		// The caller may be in a turn, and must not run the turns of another shard.
		p.Go(to.GrantSlot)
	}
}

// nextToServe returns the open slot queue that gets the next slot, or nil. If a slot queue lacks only a credit,
// nextToServe arranges for a later grant. The caller must hold p.mu.
func (p *Pool) nextToServe() (best *SlotQueue) {
	for _, t := range p.tasks {
		for i := range t.slotQueues {
			l := &t.slotQueues[i]
			if len(l.waiting) == 0 || !p.hasRoom(t) {
				continue
			}
			if l.paced && !t.hasCredit() {
				p.awaitCredits()
			} else if best == nil || l.precedes(best) {
				best = l
			}
		}
	}
	return best
}

func (l *SlotQueue) precedes(other *SlotQueue) bool {
	if l.task.used != other.task.used {
		return l.task.used < other.task.used
	}
	return l.waiting[0].arrival < other.waiting[0].arrival
}

func (p *Pool) awaitCredits() {
	if p.refill != nil {
		return
	}
	p.refill = time.AfterFunc(refillEvery, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.refill = nil
		p.grant()
	})
}

// Backlog describes a task whose attempts wait.
type Backlog struct {
	Kind, Task string
	// For is how long attempts have been waiting without a break. It is 0 if none waits.
	For time.Duration
	// Running is the number of slots that the task has.
	Running int
	// Paced is set if only retries wait, and if they wait for credits instead of slots.
	Paced bool
}

// Backlog returns the state of a task's slot queues.
func (p *Pool) Backlog(t *Task) Backlog {
	p.mu.Lock()
	defer p.mu.Unlock()
	b := Backlog{Kind: t.Kind, Task: t.Name, Running: t.used}
	for i := range t.slotQueues {
		if l := &t.slotQueues[i]; len(l.waiting) > 0 {
			b.For = max(b.For, time.Since(l.since))
			b.Paced = p.hasRoom(t)
		}
	}
	return b
}

// Tasks returns the tasks in the order of their declarations. The caller must not change the slice.
func (p *Pool) Tasks() []*Task { return p.tasks }

// LogTopic is a way in which an attempt can go wrong. Each has its own quota in the log, so that a frequent
// one does not hide a rare one.
type LogTopic int

// These are the topics.
const (
	Failed LogTopic = iota
	GaveUp
	Panicked
	Abandoned
	logTopics // the number of values
)

// LimitLog returns the logger for one line that an outage could cause for every attempt of the task.
func (t *Task) LimitLog(why LogTopic, log *slog.Logger) *slog.Logger { return t.logs[why].Limit(log) }
