package admit

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// These are the errors with which a limiter rejects calls. The errors are shared values so that
// each transport encodes them only once.
var (
	ErrStopping   = failure.New(failure.Stopping, "this node is stopping; try another one")
	ErrOverloaded = failure.New(failure.Overloaded, "too many calls in flight on this node; slow down").
			After(100 * time.Millisecond)
)

// Limiter counts the calls in flight across both listeners. It rejects calls above its limit, and
// all calls once the limiter is closed.
type Limiter struct {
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

// NewLimiter returns a limiter for the given number of calls in flight.
func NewLimiter(limit int) *Limiter {
	return &Limiter{limit: int64(limit), drained: make(chan struct{}, 1)}
}

// Enter admits a call or returns the reason for rejecting it, without blocking. A call that may wait
// for other calls counts against waitingLimit instead of the usual limit. An admitted call must call
// Leave when it ends. Drain waits for the calls that were counted before the limiter closed; any later
// call finds the limiter closed.
func (g *Limiter) Enter(waits bool) *failure.Error {
	count, limit, full := &g.inFlight, g.limit, ErrOverloaded
	if waits {
		count, limit, full = &g.waiting, waitingLimit, errManyWait
	}
	if count.Add(1) <= limit && !g.closed.Load() {
		return nil
	}
	return g.reject(waits, full)
}

// reservedCalls is the number of calls beyond the limit that only operators and other nodes may use.
const reservedCalls = 4096

// EnterReserved is like Enter for a call that must get through to an overloaded node.
func (g *Limiter) EnterReserved() *failure.Error {
	if g.inFlight.Add(1)-reservedCalls <= g.limit && !g.closed.Load() {
		return nil
	}
	return g.reject(false, ErrOverloaded)
}

func (g *Limiter) reject(waits bool, full *failure.Error) *failure.Error {
	g.Leave(waits)
	if g.closed.Load() {
		return ErrStopping
	}
	return full
}

// isReserved reports whether a method belongs to the services of operators or of other nodes.
func isReserved(m *handles.Method) bool {
	switch m.Kind {
	case "cluster", "maintenance", "message", "peer", "store":
		return true
	default:
		return false
	}
}

// Extend counts n more calls regardless of the limit, because they continue an admitted call.
func (g *Limiter) Extend(n int64) { g.inFlight.Add(n) }

// InFlight returns the number of calls in flight, apart from polls and calls that may wait.
func (g *Limiter) InFlight() int64 { return g.inFlight.Load() }

// Share returns the number of calls that each of n streams may have in flight. Once half of the limit
// is in use, each gets an equal share of that half, so that busy streams leave room for others.
func (g *Limiter) Share(n int64) int {
	if g.inFlight.Load() < g.limit/2 {
		return math.MaxInt
	}
	return int(g.limit / (2 * max(1, n)))
}

// Close makes the limiter reject all further calls.
func (g *Limiter) Close() { g.closed.Store(true) }

// Closed reports whether Close has been called.
func (g *Limiter) Closed() bool { return g.closed.Load() }

// unaryPolls is the maximum number of polls that are unary calls, each of which has a goroutine.
const unaryPolls = 65_536

var errUnaryPolls = failure.New(failure.TooManyFollowers, "too many followers and watchers use unary calls on this node: limit %d", unaryPolls).After(time.Second)

// enterCall is like Enter for a unary call, and applies the limit that belongs to the call's method.
// An admitted call must call leaveCall when it ends.
func (g *Limiter) enterCall(m *handles.Method) *failure.Error {
	switch {
	case isReserved(m):
		return g.EnterReserved()
	case m != invoke.GrainPoll:
		return g.Enter(m.Waits)
	case g.closed.Load():
		return ErrStopping
	case g.polls.Add(1) > unaryPolls:
		g.polls.Add(-1)
		return errUnaryPolls
	default:
		return nil
	}
}

func (g *Limiter) leaveCall(m *handles.Method) {
	if m == invoke.GrainPoll {
		g.polls.Add(-1)
	} else {
		g.Leave(m.Waits)
	}
}

// Leave ends a call that Enter has admitted.
func (g *Limiter) Leave(waits bool) {
	if waits {
		g.waiting.Add(-1)
	} else {
		g.LeaveAll(1)
	}
}

// EnterAhead reserves capacity for n calls that are expected to arrive, and reports whether the
// reservation succeeded. It reserves capacity for all n calls or for none, and keeps at least half
// the limit free for calls that have actually arrived.
func (g *Limiter) EnterAhead(n int64) bool {
	if g.inFlight.Load() >= g.limit/4 || g.closed.Load() {
		return false
	}
	if g.inFlight.Add(n) <= g.limit/2 && !g.closed.Load() {
		return true
	}
	g.LeaveAll(n)
	return false
}

// LeaveAll ends n calls that do not wait.
func (g *Limiter) LeaveAll(n int64) {
	if g.inFlight.Add(-n) == 0 && g.closed.Load() {
		select {
		case g.drained <- struct{}{}:
		default:
		}
	}
}

// Drain waits until no call is in flight. If ctx ends first, Drain returns the number of remaining
// calls. The limiter must be closed, and only one goroutine may call Drain at a time.
func (g *Limiter) Drain(ctx context.Context) int64 {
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
