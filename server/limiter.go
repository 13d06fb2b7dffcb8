package server

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// These are the errors with which a limiter rejects calls. The errors are shared values so that
// each transport encodes them only once.
var (
	errStopping   = failure.New(failure.Stopping, "this node is stopping; try another one")
	errOverloaded = failure.New(failure.Overloaded, "too many calls in flight on this node; slow down").
			After(100 * time.Millisecond)
)

// limiter counts the calls in flight across both listeners. It rejects calls above its limit, and
// all calls once the limiter is closed.
type limiter struct {
	limit    int64
	inFlight atomic.Int64
	// waiting counts the calls that may wait for other calls, for example for a lock. Such calls
	// are not counted in inFlight, so that they cannot crowd out the calls that they are waiting
	// for.
	waiting atomic.Int64
	// polls counts the polls that are unary calls, which must not crowd out any other call.
	polls  atomic.Int64
	closed atomic.Bool
	// drained is signaled when the last call leaves a closed limiter. The channel has capacity 1.
	drained chan struct{}
}

// waitingLimit is the maximum number of calls that may wait for other calls.
const waitingLimit = 131_072

// errManyWait is returned if waitingLimit is exceeded.
var errManyWait = failure.New(failure.Overloaded, "too many waiting calls on this node; try again later").After(time.Second)

func newLimiter(limit int) *limiter {
	return &limiter{limit: int64(limit), drained: make(chan struct{}, 1)}
}

// enter admits a call or returns the reason for rejecting the call. enter never blocks. An
// admitted call must call leave when it ends. Stop waits for the calls that were counted before
// the limiter closed; any later call finds the limiter closed and is rejected.
func (g *limiter) enter() *failure.Error {
	n := g.inFlight.Add(1)
	if n <= g.limit && !g.closed.Load() {
		return nil
	}
	g.leave()
	if g.closed.Load() {
		return errStopping
	}
	return errOverloaded
}

// enterAs is like enter. If its argument is true, the call may wait for other calls, and counts
// against waitingLimit instead of the usual limit.
func (g *limiter) enterAs(waits bool) *failure.Error {
	if !waits {
		return g.enter()
	}
	n := g.waiting.Add(1)
	if n <= waitingLimit && !g.closed.Load() {
		return nil
	}
	g.waiting.Add(-1)
	if g.closed.Load() {
		return errStopping
	}
	return errManyWait
}

// unaryPolls is the maximum number of polls that are unary calls, each of which has a goroutine.
const unaryPolls = 65_536

var errUnaryPolls = failure.New(failure.TooManyFollowers, "too many followers and watchers use unary calls on this node: limit %d", unaryPolls).After(time.Second)

// enterCall is like enter for a unary call, and applies the limit that belongs to the call's method.
// An admitted call must call leaveCall when it ends.
func (g *limiter) enterCall(m *handles.Method) *failure.Error {
	switch {
	case m != handles.GrainPoll:
		return g.enterAs(m.Waits)
	case g.closed.Load():
		return errStopping
	case g.polls.Add(1) > unaryPolls:
		g.polls.Add(-1)
		return errUnaryPolls
	default:
		return nil
	}
}

func (g *limiter) leaveCall(m *handles.Method) {
	if m == handles.GrainPoll {
		g.polls.Add(-1)
	} else {
		g.leaveAs(m.Waits)
	}
}

func (g *limiter) leaveAs(waits bool) {
	if waits {
		g.waiting.Add(-1)
	} else {
		g.leave()
	}
}

// enterAhead reserves capacity for n calls that are expected to arrive, and reports whether the
// reservation succeeded. It reserves capacity for all n calls or for none, and keeps at least half
// the limit free for calls that have actually arrived.
func (g *limiter) enterAhead(n int64) bool {
	if g.inFlight.Load() >= g.limit/4 || g.closed.Load() {
		return false
	}
	if g.inFlight.Add(n) <= g.limit/2 && !g.closed.Load() {
		return true
	}
	g.leaveAll(n)
	return false
}

func (g *limiter) leave() { g.leaveAll(1) }

// leaveAll is like leave for n calls.
func (g *limiter) leaveAll(n int64) {
	if g.inFlight.Add(-n) == 0 && g.closed.Load() {
		select {
		case g.drained <- struct{}{}:
		default:
		}
	}
}

// drain waits until no call is in flight. If ctx ends first, drain returns the number of remaining
// calls. The limiter must be closed, and only one goroutine may call drain at a time.
func (g *limiter) drain(ctx context.Context) int64 {
	for {
		n := g.inFlight.Load()
		if n == 0 {
			return 0
		}
		select {
		case <-g.drained:
		case <-ctx.Done():
			return n
		}
	}
}
