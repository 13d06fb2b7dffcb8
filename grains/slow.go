package grains

import (
	"cmp"
	"context"
	"sync"
	"time"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// SlowLimit is the maximum time for which a slow handler may run.
const SlowLimit = kind.SlowLimit

// SlowTurn is passed to a slow handler, which is a write handler that may block on I/O or on other
// grains. SlowTurn implements context.Context. The context is done when the caller's deadline
// passes, when [SlowLimit] has elapsed, when the node loses the grain's shard, when a closing node
// cannot wait any longer, or when a method of a [Table] or a [Feed] has failed.
//
// The handler works on a copy of the state, which replaces the grain's state if the handler
// returns no error. Until the handler returns, other writes to the grain wait, and reads see the
// previous state and collections.
//
// After a crash or a failure the handler runs again, and finishes the writes that it has begun at other grains;
// see [SlowTurn.Invoke].
//
// The methods of SlowTurn, and the methods of messages and collections that take a SlowTurn, are
// safe for concurrent use. The handler must wait for any goroutines that it starts, because the
// messages and changes that those goroutines make after the handler has returned are dropped.
type SlowTurn struct {
	Turn
	innerCalls

	ctx     context.Context
	sharing slowAccess
	mu      sync.Mutex // guards Turn's effects
}

// Deadline implements context.Context.
func (t *SlowTurn) Deadline() (time.Time, bool) { return t.ctx.Deadline() }

// Done implements context.Context.
func (t *SlowTurn) Done() <-chan struct{} { return t.ctx.Done() }

// Err implements context.Context.
func (t *SlowTurn) Err() error { return t.ctx.Err() }

// Value implements context.Context.
func (t *SlowTurn) Value(key any) any { return t.ctx.Value(key) }

// slowCall is one run of a slow handler, with its own copies of the state and the request.
// slowCall implements kind.Slow.
type slowCall struct {
	of      *handler
	turn    SlowTurn
	state   *state
	in, out unsafe.Pointer // the addresses of the request and the reply; at first, room for plain values
	as      encoding
	effects effects // the turn's effects at the moment when the handler returned
	err     error
	failed  error // the error of turn's access when the handler returned
	// verdict, if not nil, takes the place of the handler's result; see intents.end.
	verdict error
	// replay, if not nil, is the pass that has taken the place of this one.
	replay *slowCall
}

// ended is a slowCall or a rerun that has run.
type ended interface {
	kind.Slow
	// finish fills in the reply, and returns the handler's resulting state and effects. The state
	// and the effects are nil if the handler is a read.
	finish(t *kind.Turn, reply proto.Message) (*state, *effects, error)
}

// slowCode holds the operations that need to know the types of a slow handler.
type slowCode struct {
	// allocate allocates a call together with its state and with room for its request and reply.
	allocate func() *slowCall
	// run calls the handler's function, and sets the call's reply and error.
	run func(*slowCall)
}

// bindSlow binds a slow handler to a method.
func bindSlow[S, Q, A any](m *method, handle func(*S, *SlowTurn, Q) (A, error)) *handler {
	h := newHandler(m, "handler", handle, handle == nil)
	h.slow = &slowCode{
		allocate: func() *slowCall {
			all := new(struct {
				call  slowCall
				state typedState[S]
				in    Q
				out   A
			})
			all.call.state = &all.state.header
			all.call.in = unsafe.Pointer(&all.in)
			all.call.out = unsafe.Pointer(&all.out)
			return &all.call
		},
		run: func(c *slowCall) {
			out, err := handle((*S)(c.state.value()), &c.turn, load[Q](m.request, c.in))
			c.out, c.err = place(m.reply, out, c.out), err
		},
	}
	return h
}

// prepareSlow returns a call of a slow handler as a [kind.Slow], or an error if the handler cannot
// run.
func (h *handler) prepareSlow(s *state, t *kind.Turn, request proto.Message) error {
	c := h.slow.allocate()
	c.of = h
	if err := c.takeRequest(s, t, request); err != nil {
		return err
	}
	if err := s.sharedState.copy(c.state, s); err != nil {
		return err
	}
	s.sharedState.enter(&c.turn.Turn, t, c.state, s.Due())
	c.turn.shared = &c.turn.mu
	return c
}

// takeRequest copies the request, which belongs to the caller.
func (c *slowCall) takeRequest(s *state, t *kind.Turn, from proto.Message) (err error) {
	m := c.of
	c.turn.callers = plainCommand(from).GetCallers()
	if in := m.handedRequest(from); in != nil {
		c.in, c.as = m.request.clone(in, c.in), m.request.own()
		return nil
	}
	q := encodedCommand(from)
	if q == nil {
		return failure.New(failure.UnknownMethod, "%s does not support message type %T", m, from)
	}
	if c.in, err = m.takeDecoded(s, t, q); c.in != nil {
		c.as, _ = m.request.form(q.GetEncoding()) // decodeForTurn has checked it
		return err
	}
	c.in, c.as, err = m.take(s, q, t.Message)
	return err
}

// Error implements error, because Apply returns a slowCall as its error to ask the runtime to run
// the slow handler.
func (c *slowCall) Error() string { return "grains: " + c.of.String() + " may wait" }

// Run implements kind.Slow.
func (c *slowCall) Run(ctx context.Context, run *kind.SlowRun) {
	if err := c.turn.openLog(ctx, run); err != nil {
		c.verdict = c.unreadLog(err)
		return
	}
	first := c.turn.intents.begin(ctx, run, &c.turn, c.of.method)
	var spare *slowCall
	if c.turn.intents.mayBeDiscarded() {
		spare, c.verdict = c.duplicate()
		if c.verdict != nil {
			return
		}
	}
	last := c
	if c.turn.intents.try(func() { c.runPass(first, run) }) {
		if run.Entries != nil {
			run.Entries.Reset()
		}
		c.replay, last = spare, spare
		last.turn.intents.follow(&c.turn.intents)
		last.runPass(last.turn.intents.begin(ctx, run, &last.turn, c.of.method), run)
	}
	last.judge()
}

// openLog reads the intent log, and gives the turn its identity. A retry in a store to which the grain has been imported
// takes the ID of the earlier runs, from which their writes have got their idempotency keys.
func (t *SlowTurn) openLog(ctx context.Context, run *kind.SlowRun) error {
	t.identity = run.Identity
	if !t.identity.Grain {
		return t.intents.open(ctx, run, t, false)
	}
	t.intents.id = t.identity.IDInAnyStore(t.stored, t.key)
	err := t.intents.open(ctx, run, t, false)
	cluster := t.turn.Cluster()
	t.identity.Store = cmp.Or(t.intents.store, t.identity.Store, string(cluster[:]))
	t.intents.store = t.identity.Store
	return err
}

// unreadLog returns the verdict of a run that could not read its intent log. The runtime would store most reasons as
// the call's result, and an earlier run may have written.
func (c *slowCall) unreadLog(err error) error {
	if e, ok := err.(*failure.Error); ok && e.Retryable() {
		return err
	}
	return failure.New(failure.OutcomeUnknown, "%s cannot read the writes of its earlier runs: %s", c.of, excerpt(err))
}

// judge sets the verdict of a run's last pass.
func (c *slowCall) judge() {
	err := cmp.Or(c.failed, c.err)
	if omission := c.turn.intents.end(err); omission != nil {
		c.verdict = omission
	} else if !isNil(err) && refusalIn(err).NotNow() {
		if reason := c.turn.intents.stalled(); reason != "" { // a message that is told "not now" is never reported
			c.verdict = failure.New(failure.HandlerFailed, "%s", reason)
		}
	}
}

// duplicate returns a call with its own copies of the state and the request. The handler must not have run.
func (c *slowCall) duplicate() (*slowCall, error) {
	d, m := c.of.slow.allocate(), c.turn.machine
	d.of, d.as = c.of, c.as
	d.in = c.of.request.empty()
	d.state.sharedState = c.state.sharedState
	d.turn.Turn = c.turn.Turn
	d.turn.state = d.state
	d.turn.access.accessSlices = &d.turn.slices
	d.turn.shared = &d.turn.mu
	d.turn.callers = c.turn.callers

	state := m.borrowSnapshot()
	defer m.snapshots.Put(state)
	request := c.of.request.plan.Snapshot(c.of.request.empty())
	err := cmp.Or(state.Save(c.state.value()), request.Save(c.in))
	if err == nil {
		err = cmp.Or(state.Clone(d.state.value()), request.Clone(d.in))
	}
	if err != nil {
		return nil, failure.Wrap(err, failure.HandlerFailed, "the state or the request of %s has %v", c.of, err)
	}
	return d, nil
}

// runPass calls the handler.
func (c *slowCall) runPass(ctx context.Context, run *kind.SlowRun) {
	if run.Entries != nil {
		ctx, c.turn.sharing.cancel = context.WithCancelCause(ctx)
		defer c.turn.sharing.cancel(nil)
	}
	c.turn.ctx = c.turn.prepare(ctx, run, c.turn.of, c.turn.key) //nolint:fatcontext // runPass is called only once
	c.turn.info = run.Info                                       // holds the span of this run
	c.turn.program = c.turn.machine.program
	if c.turn.due == 0 {
		c.turn.due = c.turn.turn.Seen()
	}
	a := &c.turn.access
	a.entries = run.Entries
	a.cold = false
	a.slow = &c.turn.sharing
	a.slow.lead = run.Lead
	a.slow.intents = &c.turn.intents
	defer func() {
		a.lock()
		defer a.unlock()
		c.failed, a.entries = a.failed, nil
		if c.failed != nil {
			_ = recover() // a panic is probably a consequence of the empty results
		}
	}()
	c.of.slow.run(c)
	c.turn.lock()
	defer c.turn.unlock()
	c.effects, c.turn.sent = c.turn.effects, nil // goroutines that outlive the handler must not share the effects
	if c.effects.deleted && !c.effects.purged && isNil(c.err) {
		c.turn.endSubscriptions()
	}
}

// Failed reports whether the handler returned an error. Failed must be called after Run.
func (c *slowCall) Failed() bool {
	last := cmp.Or(c.replay, c)
	return last.err != nil || last.failed != nil || last.verdict != nil
}

// HasReadClock reports whether the handler has called Now.
func (c *slowCall) HasReadClock() bool { return c.turn.sharing.lastNow.Load() != 0 }

// finish implements ended.
func (c *slowCall) finish(t *kind.Turn, to proto.Message) (*state, *effects, error) {
	if c.replay != nil {
		return c.replay.finish(t, to)
	}
	if t.Decoded != nil {
		t.Decoded(c.of.request.box(c.in))
	}
	if err := cmp.Or(c.failed, c.verdict); err != nil {
		return nil, nil, err
	}
	if !isNil(c.err) {
		return nil, nil, c.turn.explainReplay(refused(c.of, c.err))
	}
	if t.Message { // the reply is discarded
		return c.state, &c.effects, nil
	}
	if a := c.of.handableReply(to); a != nil {
		return c.state, &c.effects, a.hand(c.of.method, c.of.reply.clone(c.out, a.room))
	}
	a := encodedAnswer(to)
	if a == nil {
		return nil, nil, failure.New(failure.UnknownMethod, "%s does not support message type %T", c.of, to)
	}
	return c.state, &c.effects, c.of.writeReply(a, c.out, c.as)
}

// end updates the state with the result of a handler that has run off the shard.
func (s *state) end(t *kind.Turn, reply proto.Message) (changed bool, err error) {
	c, ok := t.Ended.(ended)
	if !ok {
		return false, failure.New(failure.Internal, "%T is not a handler of %s", t.Ended, s.sharedState.name)
	}
	result, effects, err := c.finish(t, reply)
	if err != nil || result == nil {
		return false, err
	}
	if err := s.sharedState.remember(s); err != nil {
		return false, err
	}
	s.take(result)
	return s.finish(t, effects)
}
