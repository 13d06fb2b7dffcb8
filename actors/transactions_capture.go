package actors

import (
	"runtime/debug"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/collection"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A capture runs the steps of a transaction on one grain without changing that grain: the handlers get a copy of
// the state, and their other effects are encoded. If the transaction commits, the grain adopts the capture, which
// means that the copy becomes its state and the effects are applied. Adopting runs none of the program's code, so
// it cannot fail. A hold also encodes the copy, so that it can be adopted after a restart with another program.

const (
	// maxEffectBytes limits the effects of one hold, and those of a deciding turn together.
	maxEffectBytes = 4 << 20
	// maxReplyBytes limits the encoded reply of a transaction, because clients accept only messages of
	// a limited size, and a session stores the reply.
	maxReplyBytes = 1 << 20
)

// capture is one run of the steps of a transaction on one grain.
type capture struct {
	steps     []*Step
	firstStep [1]*Step // saves steps an allocation
	// id and stepIndexes identify the steps: the transaction's ID, and the index of each among all steps.
	id          string
	stepIndexes []uint32

	copy    *grain // shares everything but its state with the real grain
	changed bool   // a step has changed the state of the copy
	// touched is true if a step may have changed fields of the copy that are not stored.
	touched bool
	// stored has the effects, once all steps have succeeded.
	stored storev1.Effects
	moment kind.Moment // when the steps count as having run, if a deciding turn adopts them
	// If err is set, failed is the index in steps of the step that has failed.
	failed int
	err    error
	// transient is set if err must not be stored for retries, because a later attempt of a task may succeed.
	transient bool
	// miss is set if the step has failed because a page was not cached.
	miss *collection.Miss
}

// introduce gives a Turn the identity of the ith step, and says whether that step only reads.
func (k *capture) introduce(t *Turn, i int) {
	t.ReadOnly = k.steps[i].ReadOnly
	t.Identity = kind.Identity{Of: k.id, Number: uint64(k.stepIndexes[i])}
}

// fail records the error of a step. The later steps do not run.
func (k *capture) fail(i int, err error) {
	k.failed = i
	k.err = err
	k.steps = k.steps[:i]
}

var errSlowStep = failure.New(failure.InvalidField, "the method has a slow handler, so it cannot be part of a transaction")

var errQueryStep = failure.New(failure.InvalidField, "the method is a query method, so it cannot be part of a transaction")

// ran records the result of a step's handler.
func (k *capture) ran(i int, changed bool, err error) {
	_, slow := err.(kind.Slow)
	_, again := err.(kind.Rerun)
	_, queries := err.(kind.Query)
	switch {
	case queries:
		k.fail(i, errQueryStep)
	case slow && !again:
		k.fail(i, errSlowStep)
	case err != nil:
		k.fail(i, err)
	case changed:
		k.changed = true
	case k.copy != nil && k.copy.kind.unstored && !k.steps[i].ReadOnly:
		k.touched = true
	}
}

// missed reports whether a handler needs entries that are not in memory.
func (k *capture) missed() bool {
	_, again := k.err.(kind.Rerun)
	return again
}

// capture runs the steps on a grain that is neither held nor busy, and leaves the grain unchanged.
func (tx *transactions) capture(g *grain, c *call, k *capture) {
	s := tx.shard
	if err := s.expire(g, c); err != nil {
		k.fail(0, err)
	} else {
		tx.checkSteps(g, c, k, &s.effects)
	}
	for i := 0; i < len(k.steps); i++ { // a failure shortens the slice
		st := k.steps[i]
		if st.Reply == nil {
			k.ran(i, false, tx.check(g, c, st.Command))
			continue
		}
		if k.copy == nil && !k.copyState(g, i) {
			break
		}
		tx.running = k
		tx.step = i
		changed, err := s.runHandler(k.copy, c, st.Command, st.Reply)
		tx.running = nil
		k.ran(i, changed, err)
	}
	if k.missed() {
		k.miss = s.collections.miss(g)
	}
	tx.endCapture(g, k, &s.effects)
}

// checkSteps makes the checks that run no handler: the attempts of tasks, and fencing tokens. It
// adds the tokens to e.
func (tx *transactions) checkSteps(g *grain, c *call, k *capture, e *effects) {
	s := tx.shard
	if err := s.tasks.checkCallers(g, c); err != nil {
		k.transient = true
		k.fail(0, err)
		return
	}
	operation := slices.IndexFunc(k.steps, func(st *Step) bool { return st.Reply != nil })
	if operation >= 0 && g.kind.undoes && !g.kind.detaches {
		name := k.steps[operation].Kind
		k.fail(operation, failure.New(failure.UnknownMethod, "a transaction can use a %s only in a condition", name))
	}
	for i, st := range k.steps {
		if st.ReadGuard != nil {
			e.guardRead(s, g, st.ReadGuard)
		}
		if st.Guard == nil {
			continue
		}
		if err := e.guard(s, g, st.Guard); err != nil {
			k.fail(i, err)
			return
		}
	}
}

// copyState copies the grain's state for the ith step, and reports whether it could.
func (k *capture) copyState(g *grain, i int) bool {
	var state State
	if original, ok := g.state.(kind.Detacher); ok {
		var err error
		if state, err = original.Copy(); err != nil {
			k.fail(i, failure.Wrap(err, failure.HandlerFailed, "cannot copy the state: %v", err))
			return false
		}
	} else {
		state = g.kind.kind.New()
		state.Assign(g.state)
	}
	k.copy = &grain{key: g.key, kind: g.kind, state: state, extra: g.extra, flags: g.flags & (keeps | listed)}
	return true
}

// check runs a condition against a grain's state.
func (tx *transactions) check(g *grain, c *call, condition proto.Message) (err error) {
	s := tx.shard
	state, ok := g.state.(Checker)
	if !ok {
		return failure.New(failure.UnknownMethod, "a %s cannot be used in a condition", g.kind.kind.Name())
	}
	returned := false
	defer func() {
		if !returned {
			s.effects.discard() // after a Goexit, the capture does not end
			err = s.panicked(g, c, recover(), debug.Stack())
		}
	}()
	s.turnArg.Enter(g.key)
	err = state.Check(&s.turnArg, condition)
	returned = true
	return err
}

// endCapture takes the effects of the steps from e, and passes on their replies.
func (tx *transactions) endCapture(g *grain, k *capture, e *effects) {
	s := tx.shard
	if g.is(mayHaveLocals) { // the grain is not idle, even if it adopts nothing
		s.locals.touch(g)
	}
	if k.err != nil {
		e.discard()
		return
	}
	if err := e.encode(s, g, k.changed, &k.stored); err != nil {
		k.fail(len(k.steps)-1, failure.Wrap(err, failure.HandlerFailed, "cannot encode a message; nothing was done"))
		return
	}
	for _, st := range k.steps {
		if st.Call != nil {
			st.SetResult(s.rt.replyVersion(st.KindIndex, st.Command))
		}
	}
}

// writes reports whether the steps have any effect.
func (k *capture) writes() bool { return k.stored.SizeVT() > 0 }

// changedState returns the new state, or nil if the steps have not changed the state.
func (k *capture) changedState() State {
	if !k.changed && !k.touched {
		return nil
	}
	return k.copy.state
}

// runningStep returns the step whose handler is running, or nil.
func (tx *transactions) runningStep() *Step {
	if tx.running == nil {
		return nil
	}
	return tx.running.steps[tx.step]
}

// introduce calls capture.introduce for the running step, if there is one.
func (tx *transactions) introduce(t *Turn) {
	if tx.running != nil {
		tx.running.introduce(t, tx.step)
	}
}

// effectBytes returns the size of some captures. It encodes their states only if an estimate exceeds the limit.
func effectBytes(captures []capture) int {
	estimate := 0
	for i := range captures {
		k := &captures[i]
		estimate += k.stored.SizeVT()
		if k.changed {
			estimate += k.copy.size()
		}
	}
	if estimate <= maxEffectBytes {
		return estimate
	}
	exact := 0
	for i := range captures {
		k := &captures[i]
		if encodeState(k.copy, &k.stored) != nil {
			return estimate
		}
		exact += k.stored.SizeVT()
	}
	return exact
}

// checkSizes refuses a transaction whose effects or results are too large.
func checkSizes(effectBytes int, reply proto.Message) error {
	if effectBytes > maxEffectBytes {
		return failure.New(failure.Limit,
			"the transaction changes too much in one shard: %d bytes, limit %d; nothing was done", effectBytes, maxEffectBytes)
	}
	if n := codec.Size(reply); n > maxReplyBytes {
		return failure.New(failure.Limit, "reply too large: %d bytes, limit %d; nothing was done", n, maxReplyBytes)
	}
	return nil
}
