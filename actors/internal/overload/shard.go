package overload

import (
	"sync/atomic"
	"time"
)

// Queued is a call that a [Shard] holds.
type Queued interface {
	Call
	// Place returns the address at which the call keeps its number.
	Place() *Number
	// Deadline returns the call's deadline as an offset from the host's origin, or 0.
	Deadline() time.Duration
	// IsTimer reports whether a timer has caused the call.
	IsTimer() bool
}

// Host is the activation to which a [Shard] belongs.
type Host[C Queued] interface {
	// Elapsed returns the time since an origin.
	Elapsed() time.Duration
	// Drive runs an event in a turn, unless the activation has ended. The calling goroutine may also run handlers.
	Drive(event func())
	// Overtakes reports whether a call of the class Messages must let the class Calls go first.
	Overtakes(c C) bool
	// Grant queues the turn of a call, and returns the estimated time of that turn.
	Grant(c C) time.Duration
}

// Shard holds the calls of one activation that wait for a processor. Its methods must be called in a turn, unless
// they say otherwise.
type Shard[C Queued] struct {
	node *Node
	host Host[C]
	// Both arrays are indexed by class. Invariant: asked is set unless the queue is empty.
	queues [Tasks]Queue[C]
	asked  [Tasks]bool
	timers int
	sweeps atomic.Bool // calls may be queued, and no sweep has been posted
}

// Init must be called first.
func (s *Shard[C]) Init(host Host[C], n *Node) {
	s.node, s.host = n, host
	for class := range Tasks {
		s.queues[class].Init(n, class)
	}
}

// Calls returns the queue of the class Calls, which must not be modified.
func (s *Shard[C]) Calls() *Queue[C] { return &s.queues[Calls] }

// Busy reports whether a call is queued.
func (s *Shard[C]) Busy() bool { return s.queues[Calls].Len()+s.queues[Messages].Len() > 0 }

// Contains reports whether a queued call matches.
func (s *Shard[C]) Contains(match func(C) bool) bool {
	return s.queues[Calls].Contains(match) || s.queues[Messages].Contains(match)
}

// Timers returns the number of queued calls that timers have caused.
func (s *Shard[C]) Timers() int { return s.timers }

// Add queues or sheds a call of the class Calls or Messages.
func (s *Shard[C]) Add(class Class, c C) {
	queue, now := &s.queues[class], s.host.Elapsed()
	if *c.Place() == 0 && queue.Refuses(now, c.Deadline()) {
		c.Shed()
		return
	}
	*c.Place() = queue.Add(c, *c.Place(), now, c.Deadline())
	if c.IsTimer() {
		s.timers++
	}
	if class == Calls {
		s.sweeps.Store(true)
	}
	s.ask(class)
}

// ask asks the node for a processor, if a queue needs one.
func (s *Shard[C]) ask(class Class) {
	if s.asked[class] || s.queues[class].Len() == 0 {
		return
	}
	s.asked[class] = true
	s.node.Scheduler.Add(class, func() { s.host.Drive(func() { s.grant(class) }) })
}

// grant gives turns to the calls that fill one quantum.
func (s *Shard[C]) grant(class Class) {
	now := s.host.Elapsed()
	for left := Quantum; left > 0; {
		c, found := s.next(class, now)
		if found && class == Messages && s.host.Overtakes(c) {
			*c.Place() = 0
			s.Add(class, c)
			c, found = s.next(Calls, now)
			left = 0
		}
		if !found {
			break
		}
		cost := s.host.Grant(c)
		s.node.Scheduler.planned.Add(int64(cost))
		left -= cost
	}
	s.asked[class] = false
	s.ask(class)
}

func (s *Shard[C]) next(class Class, now time.Duration) (c C, found bool) {
	c, found = s.queues[class].Next(now)
	if found && c.IsTimer() {
		s.timers--
	}
	return c, found
}

// SweepDue reports whether the caller must post Sweep. Any goroutine may call it.
func (s *Shard[C]) SweepDue() bool { return s.sweeps.Load() && s.sweeps.Swap(false) }

// Sweep sheds the calls that should no longer wait.
func (s *Shard[C]) Sweep() {
	s.Calls().Sweep(s.host.Elapsed())
	s.sweeps.Store(s.Calls().Len() > 0)
}

// Clear passes all calls to the given function, when the activation ends.
func (s *Shard[C]) Clear(each func(C)) {
	for class := range Tasks {
		s.queues[class].Clear(each)
	}
}
