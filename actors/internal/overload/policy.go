package overload

import (
	"sync"
	"time"
)

const (
	// A tick is lossy if at least one of lossyShare calls has been lost.
	lossyShare = 8
	// The node is overloaded once lossy ticks outnumber the others by overloadedScore. No single event, such as
	// a canceled batch, has that effect.
	overloadedScore = 3
	maxScore        = 10
	// maxReserve is the most time that a call must have left to be run by an overloaded node.
	maxReserve = time.Second
	// A call counts as lost if it runs with less than an eighth of its time and less than maxNearMiss left,
	// because its reply is likely to be late.
	maxNearMiss = 100 * time.Millisecond
	// minTimeout is the least time that callers without deadlines are assumed to wait.
	minTimeout = 200 * time.Millisecond
	// estimateTicks is how long an estimate of that time lasts. Shedding keeps callers from leaving, so the
	// node must stop now and then to see whether they still do.
	estimateTicks = 100
	// See timeoutEstimator.nearTimeout.
	steadyWaits = 25 * time.Millisecond
	gaveUpTicks = 10
)

// A wait describes a queued call. Its times are offsets from one origin.
type wait struct {
	since    time.Duration
	deadline time.Duration // 0 if the call has no deadline
}

// losses tracks whether calls keep getting lost.
type losses struct {
	ran, lost int // in the current tick
	score     int
}

func lossy(lost, ran int) bool { return lost > 0 && lost*lossyShare >= lost+ran }

// tick ends a tick. An overload ends at the latest when no call is queued.
func (l *losses) tick(queued bool) {
	switch {
	case !queued:
		l.score = 0
	case lossy(l.lost, l.ran):
		l.score = min(l.score+1, maxScore)
	case l.ran > 0:
		l.score = max(l.score-1, 0)
	}
	l.ran, l.lost = 0, 0
}

func (l *losses) overloaded() bool { return l.score >= overloadedScore }

// timeoutEstimator estimates the time after which callers without deadlines give up.
type timeoutEstimator struct {
	// These fields describe the current tick.
	left         int           // the callers who have gone
	longest      time.Duration // the longest of their waits
	served       time.Duration // the longest wait of a call that has run
	servedBefore time.Duration // the same for the previous tick
	// gaveUpAfter is the value of longest in the last tick in which a caller left, which was gaveUpAge ticks ago.
	gaveUpAfter time.Duration
	gaveUpAge   int
	// timeout is the estimate, or 0 without an estimate. It lasts for ticksLeft more ticks.
	timeout   time.Duration
	ticksLeft int
}

// nearTimeout reports whether calls steadily run after about the time at which others have left. Their replies
// are then late, although few callers leave while their calls are queued. In a burst, the waits are not steady.
func (e *timeoutEstimator) nearTimeout() bool {
	steady := (e.served - e.servedBefore).Abs() < steadyWaits
	return e.gaveUpAfter > 0 && e.gaveUpAge < gaveUpTicks && steady && (e.served-e.gaveUpAfter).Abs() < e.gaveUpAfter/4
}

// tick ends a tick of e and of the losses of the same callers.
func (e *timeoutEstimator) tick(of *losses, queued bool) {
	e.gaveUpAge = min(e.gaveUpAge+1, gaveUpTicks)
	if e.left > 0 {
		e.gaveUpAfter, e.gaveUpAge = e.longest, 0
	}
	if e.nearTimeout() {
		of.ran = 0
	}
	manyLeft := lossy(e.left, of.ran)
	of.tick(queued)
	switch {
	case manyLeft && of.overloaded():
		e.timeout = max(e.longest, minTimeout)
		e.ticksLeft = estimateTicks
	case queued && e.ticksLeft > 0:
		e.ticksLeft--
	default:
		e.timeout = 0
	}
	e.servedBefore = e.served
	e.left = 0
	e.longest, e.served = 0, 0
}

// policy decides which calls are shed. Calls with and without deadlines are judged apart, so that callers
// with short deadlines cause no refusals for callers who wait for as long as it takes.
type policy struct {
	mu             sync.Mutex // guards all fields
	timed, untimed losses
	estimator      timeoutEstimator
	refused        bool // a call was refused on arrival in the current tick
}

// sheds reports whether a call must leave the queue, and then counts it as lost. p.mu must be held.
func (p *policy) sheds(now time.Duration, w wait, gone bool) bool {
	waited := now - w.since
	if gone && w.deadline == 0 {
		p.estimator.left++
		p.estimator.longest = max(p.estimator.longest, waited)
	}
	lost := gone || (w.deadline != 0 && now >= w.deadline) || p.cannotAfford(w, waited)
	if lost {
		p.lossesOf(w).lost++
	}
	return lost
}

// shedsEarly is like sheds for a new call that is expected to wait for the given time.
func (p *policy) shedsEarly(w wait, expected time.Duration) bool {
	lost := p.cannotAfford(w, expected)
	if lost {
		p.lossesOf(w).lost++
		p.refused = true
	}
	return lost
}

// cannotAfford reports whether the node is too overloaded to run a call after a wait. p.mu must be held.
func (p *policy) cannotAfford(w wait, waited time.Duration) bool {
	if w.deadline != 0 {
		return p.timed.overloaded() && tooLate(waited, w.deadline-w.since)
	}
	return p.estimator.timeout > 0 && tooLate(waited, p.estimator.timeout)
}

func (p *policy) lossesOf(w wait) *losses {
	if w.deadline != 0 {
		return &p.timed
	}
	return &p.untimed
}

func tooLate(waited, allowed time.Duration) bool { return allowed-waited < min(allowed/2, maxReserve) }

// run counts a call that gets a processor. p.mu must be held.
func (p *policy) run(now time.Duration, w wait) {
	switch {
	case w.deadline == 0:
		p.untimed.ran++
		p.estimator.served = max(p.estimator.served, now-w.since)
	case w.deadline-now < min((w.deadline-w.since)/8, maxNearMiss):
		p.timed.lost++
	default:
		p.timed.ran++
	}
}

// tick ends a tick, and reports whether the node is overloaded.
func (p *policy) tick(queued bool) (overloaded bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	queued = queued || p.refused // a queue that refusals keep short is no sign of relief
	p.refused = false
	p.timed.tick(queued)
	p.estimator.tick(&p.untimed, queued)
	return p.timed.overloaded() || p.untimed.overloaded()
}
