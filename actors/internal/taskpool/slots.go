// Package taskpool divides a node's capacity for task attempts among the declared tasks, and gives the attempts
// goroutines. A node has a second pool for the slow handlers of messages, in which each method counts as a task.
//
// A slot is never taken back, so the rules must keep slots free for tasks that need them later:
//
//   - A task that has no slot may take any free one.
//   - Otherwise, one free slot is set aside for each task that has none, and the task must have fewer than
//     seven times as many slots as remain. One task therefore gets at most seven eighths of the slots, a
//     second one seven eighths of the rest, and so on (Choudhury and Hahne, "Dynamic Queue Length
//     Thresholds for Shared-Memory Packet Switches", 1998). The only task of a program gets all slots.
//   - A slot that becomes free goes to the waiting task that has the fewest, so busy tasks converge on
//     equal shares. The shards that wait for the same task receive one slot at a time, in turn.
//
// The memory of the runs is divided in the same way. Some of it is unknown when a slot is taken, such as the size of a
// task's reply. Until it is known, the pool assumes the mean of the task's recent runs; see [Slot].
//
// A run may wait for work that needs a slot itself. So if a slot queue stands still, the runs that wait for grains lend
// their slots. Such a run continues without one, and its memory counts toward a higher limit. At that limit, the
// slots become free when their runs time out.
//
// A retry, which is an attempt after a failed one, also needs a credit. A task earns retryRate credits per
// second, and gets a credit back unless the retry fails. A service that is down therefore sees retryRate
// retries per second, and a service that has recovered sees their concurrency grow by that much per second.
//
// The tests that need a runtime are in grains/task*_test.go.
package taskpool

import (
	"context"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/overload"
)

// Attempt is one run of a task's function.
type Attempt interface{ Work() }

// Waiter is a shard that waits for a slot.
type Waiter interface{ GrantSlot() }

// Pool has the slots of a node. An attempt keeps a slot from its claim until its function returns or
// is abandoned. The methods may be called concurrently, once all tasks have been declared.
type Pool struct {
	// Limit is the number of slots.
	Limit int
	// Room limits the bytes of the runs' data. Zero means no limit.
	Room int64
	// Go runs a function on another goroutine, possibly after a delay. It must not block.
	Go func(func())
	// Unpaced lets retries start without credits. A test that simulates time needs that.
	Unpaced bool

	tasks    []*Task
	byKind   []map[string]*Task
	unknown  *Task
	declared int // the number of tasks that have a name

	mu      sync.Mutex
	used    int         // Invariant: the sum of Task.used.
	idle    int         // the number of declared tasks that have no slot
	waiters int         // Invariant: the total length of the slot queues. No slot queue that has a waiter is open.
	arrived uint64      // counts the waiters that have joined a slot queue
	handed  int         // slots that are on their way to a shard
	refill  *time.Timer // not nil while a retry waits for a credit
	load    int64       // Invariant: the sum of Task.load.
	lent    int64       // the memory of the runs that have lent their slots
	// running has the slots whose runs have begun, and have neither released nor lent them.
	running    []*Slot
	stallCheck *time.Timer // not nil while a check for a stall is scheduled
	// functions counts the task functions that have not returned, including abandoned ones. If the
	// channel returned is not nil, it is closed when that count reaches 0.
	functions int
	returned  chan struct{}
	// ready holds the attempts that wait for a goroutine. spare is set if a goroutine has been started
	// but has not taken an attempt yet. That is always the case while ready is not empty.
	ready []Attempt
	spare bool
}

// Arrived records that a waiting shard has received its slot.
func (p *Pool) Arrived() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handed--
}

// Handing reports whether a slot is on its way to a shard.
func (p *Pool) Handing() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.handed > 0
}

// Start runs an attempt on a goroutine that runs nothing else until the attempt has returned. A commit
// may start a thousand attempts. Short attempts then share a few goroutines, one after another, because
// a new goroutine for each would spend a fifth of the time on growing its stack.
func (p *Pool) Start(a Attempt) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.functions++
	p.ready = append(p.ready, a)
	p.keepSpare()
}

// keepSpare starts a spare goroutine if one is needed. The caller must hold p.mu.
func (p *Pool) keepSpare() {
	if len(p.ready) > 0 && !p.spare {
		p.spare = true
		p.Go(p.run)
	}
}

// run runs attempts until none is ready or a quantum has passed. The spare goroutine then takes the others.
func (p *Pool) run() {
	began := time.Now()
	for a := p.nextReady(true); a != nil; a = p.nextReady(false) {
		a.Work()
		if time.Since(began) >= overload.Quantum {
			return
		}
	}
}

// nextReady takes an attempt, or returns nil if none is ready. The argument is true if the caller is the
// spare goroutine.
func (p *Pool) nextReady(spare bool) (a Attempt) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spare = p.spare && !spare
	if len(p.ready) > 0 {
		a, p.ready[0] = p.ready[0], nil
		p.ready = p.ready[1:]
		p.keepSpare()
	}
	return a
}

// Leave is called when the function of an attempt has returned.
func (p *Pool) Leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.functions--
	if p.functions == 0 && p.returned != nil {
		close(p.returned)
		p.returned = nil
	}
}

// Counts returns the number of task functions that are running, and the number of waiters.
func (p *Pool) Counts() (running, waiting int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.functions, p.waiters
}

// Wait waits until all functions have returned or ctx is done, and returns the number of functions
// that are still running. Only one goroutine may wait.
func (p *Pool) Wait(ctx context.Context) (running int) {
	returned := make(chan struct{})
	p.mu.Lock()
	p.returned = returned
	running = p.functions
	p.mu.Unlock()
	if running > 0 {
		select {
		case <-returned:
		case <-ctx.Done():
		}
	}
	running, _ = p.Counts()
	return running
}
