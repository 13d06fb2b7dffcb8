package taskpool

import (
	"slices"
	"time"
)

const (
	// RunBytes is the memory of a run apart from its data. Most of it is the stack of a goroutine.
	RunBytes = 16 << 10
	// lentRooms limits the total memory of the runs that have lent their slots, as a multiple of Pool.Room.
	lentRooms = 4
	// lendEvery is how long a slot queue must stand still before runs lend their slots, and the time between two checks.
	lendEvery = 250 * time.Millisecond
	// meanOf is about the number of recent runs from which Task.expected is computed.
	meanOf = 64
)

// Run is the code that runs in a slot.
type Run interface {
	// AwaitsGrain reports whether the run has been waiting for a grain since the previous call.
	AwaitsGrain() bool
}

// Slot is a slot that has been taken, together with the memory of its run. The memory counts until Free is called, which
// may be long after Release. The methods may be called concurrently, except for Init. Pool.mu guards the fields.
type Slot struct {
	queue *SlotQueue
	state slotState
	run   Run   // nil unless the slot is in Pool.running
	index int   // in Pool.running
	bytes int64 // counts in Pool.lent while the slot is lent, and otherwise in Task.bytes
	freed bool
}

type slotState uint8

const (
	unsettled slotState = iota // the run's size is unknown, so it counts as Task.expected
	settled
	lent // the run continues, but another may have its slot
	released
)

// Init makes s stand for a slot that has been taken for the slot queue.
func (s *Slot) Init(l *SlotQueue) { s.queue = l }

// HandOver makes another Slot stand for the slot of s, whose run must not have begun. It reports whether s still had the slot.
func (s *Slot) HandOver(to *Slot) bool {
	p := s.lock()
	defer p.mu.Unlock()
	had := s.state == unsettled
	if had {
		to.queue, s.state = s.queue, released
	}
	return had
}

func (s *Slot) lock() *Pool {
	p := s.queue.task.pool
	p.mu.Lock()
	return p
}

// Begin is called when a run starts in the slot. It adds the bytes that the run is known to need.
func (s *Slot) Begin(run Run, bytes int) {
	p := s.lock()
	defer p.mu.Unlock()
	s.charge(int64(bytes))
	if s.state >= lent {
		return
	}
	if s.run == nil {
		s.index = len(p.running)
		p.running = append(p.running, s)
	}
	s.run = run
	p.watchForStall()
}

// Settle adds the bytes that could not be known when the slot was taken. The pool expects as many from later runs of the task.
func (s *Slot) Settle(bytes int) {
	p, t := s.lock(), s.queue.task
	defer p.mu.Unlock()
	if s.state == settled {
		return
	}
	if s.state == unsettled {
		s.state = settled
		t.unsettled--
	}
	t.samples = min(t.samples+1, meanOf)
	t.expected += (int64(bytes) - t.expected) / t.samples
	s.charge(int64(bytes))
	p.grant()
}

// Release gives up the slot, and returns false if it was already released. The argument is true if the run has failed.
func (s *Slot) Release(failed bool) bool {
	p, t := s.lock(), s.queue.task
	defer p.mu.Unlock()
	switch s.state {
	case released:
		return false
	case lent:
		p.lent -= RunBytes + s.bytes
		t.bytes += s.bytes
	case unsettled, settled:
		s.vacate()
	}
	s.state = released
	p.ended(s.queue, failed)
	return true
}

// Free stops counting the memory of the run.
func (s *Slot) Free() {
	p := s.lock()
	defer p.mu.Unlock()
	s.charge(-s.bytes)
	s.freed = true
	p.grant()
}

// charge adds to the bytes of the run. The caller must hold Pool.mu.
func (s *Slot) charge(bytes int64) {
	t := s.queue.task
	switch {
	case s.freed:
		bytes = 0
	case s.state == lent:
		t.pool.lent += bytes
	default:
		t.bytes += bytes
	}
	s.bytes += bytes
	t.recount()
}

// vacate makes the slot available to other runs. The caller must hold Pool.mu, and must then set the state.
func (s *Slot) vacate() {
	t := s.queue.task
	p := t.pool
	if s.state == unsettled {
		t.unsettled--
	}
	p.vacate(t)
	if s.run == nil {
		return
	}
	last := len(p.running) - 1
	moved := p.running[last]
	p.running[s.index], moved.index = moved, s.index
	p.running[last], s.run = nil, nil
	p.running = p.running[:last]
}

// recount updates the task's part of Pool.load. The caller must hold Pool.mu.
func (t *Task) recount() {
	load := t.bytes + int64(t.unsettled)*t.expected
	t.pool.load += load - t.load
	t.load = load
}

// Bytes returns the memory of all runs, including the bytes that they are expected to need.
func (p *Pool) Bytes() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int64(p.used)*RunBytes + p.load + p.lent
}

// watchForStall arranges for a call of lend, if one may be needed. The caller must hold p.mu.
func (p *Pool) watchForStall() {
	if p.stallCheck != nil || p.waiters == 0 || len(p.running) == 0 {
		return
	}
	p.stallCheck = time.AfterFunc(lendEvery, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.stallCheck = nil
		if p.stalled() {
			p.lend()
		}
		p.watchForStall()
	})
}

// stalled reports whether a slot queue has stood still for lack of slots or memory. The caller must hold p.mu.
func (p *Pool) stalled() bool {
	for _, t := range p.tasks {
		for i := range t.slotQueues {
			if l := &t.slotQueues[i]; len(l.waiting) > 0 && !p.hasRoom(t) && time.Since(l.served) >= lendEvery {
				return true
			}
		}
	}
	return false
}

// lend passes on the slots of the runs that wait for grains, as far as there is memory. The caller must hold p.mu.
func (p *Pool) lend() {
	for _, s := range slices.Backward(p.running) { // vacate moves the last slot to the place of s
		hasMemory := p.Room == 0 || p.lent+RunBytes+s.bytes <= lentRooms*p.Room
		if !s.run.AwaitsGrain() || !hasMemory {
			continue
		}
		t := s.queue.task
		s.vacate()
		s.state = lent
		p.lent += RunBytes + s.bytes
		t.bytes -= s.bytes
		t.recount()
	}
	p.grant()
}
