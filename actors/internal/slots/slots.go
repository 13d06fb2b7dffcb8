// Package slots limits the number of task attempts on a node, and gives the attempts goroutines.
// The package is part of Quern's engine; programs do not import it.
package slots

import (
	"context"
	"sync"
)

// Attempt is one run of a task's function.
type Attempt interface{ Work() }

// Waiter is a shard that waits for a slot.
type Waiter interface{ GrantSlot() }

// Pool holds the slots of a node. An attempt holds a slot from its claim until its function returns or
// is abandoned. Shards that are waiting receive one slot at a time, in turn, so a shard with many
// waiting tasks cannot starve the other shards. The methods may be called concurrently.
type Pool struct {
	// Limit is the number of slots.
	Limit int
	// Go runs a function on another goroutine. It must not block.
	Go func(func())

	mu      sync.Mutex
	used    int
	waiting []Waiter // oldest first; at most one for each activation of a shard
	handed  int      // slots that are on their way to a shard
	// functions counts the task functions that have not returned, including abandoned ones. If the
	// channel idle is not nil, it is closed when that count reaches 0.
	functions int
	idle      chan struct{}
	// ready holds the attempts that wait for a goroutine. spare is set if a goroutine has been started
	// but has not taken an attempt yet. That is always the case while ready is not empty.
	ready []Attempt
	spare bool
}

// Take takes a slot, and reports whether one was free. If none was free and waiter is not nil,
// the waiter is granted a slot later, on another goroutine. It must then call Arrived.
func (p *Pool) Take(waiter Waiter) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.used < p.Limit {
		p.used++
		return true
	}
	if waiter != nil {
		p.waiting = append(p.waiting, waiter)
	}
	return false
}

// Release passes a slot to the shard that has waited longest, or frees the slot.
func (p *Pool) Release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.waiting) == 0 {
		p.used--
		return
	}
	to := p.waiting[0]
	p.waiting[0] = nil
	p.waiting = p.waiting[1:]
	p.handed++
	// The caller may be in a turn, and must not run the turns of another shard.
	p.Go(to.GrantSlot)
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

// run runs attempts until none is ready.
func (p *Pool) run() {
	for a := p.nextReady(true); a != nil; a = p.nextReady(false) {
		a.Work()
	}
}

// nextReady takes an attempt, or returns nil if none is ready. The argument is true if the caller is the
// spare goroutine.
func (p *Pool) nextReady(spare bool) (a Attempt) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.spare = p.spare && !spare; len(p.ready) > 0 {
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
	if p.functions == 0 && p.idle != nil {
		close(p.idle)
		p.idle = nil
	}
}

// Counts returns the number of task functions that are running, and the number of shards that are
// waiting for a slot.
func (p *Pool) Counts() (running, waiting int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.functions, len(p.waiting)
}

// Wait waits until all functions have returned or ctx is done, and returns the number of functions
// that are still running. Only one goroutine may wait.
func (p *Pool) Wait(ctx context.Context) (running int) {
	idle := make(chan struct{})
	p.mu.Lock()
	p.idle = idle
	running = p.functions
	p.mu.Unlock()
	if running > 0 {
		select {
		case <-idle:
		case <-ctx.Done():
		}
	}
	running, _ = p.Counts()
	return running
}
