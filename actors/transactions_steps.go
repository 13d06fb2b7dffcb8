package actors

import (
	"runtime/debug"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/collection"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// This file runs the steps of a transaction on one grain, so that they can still be undone when the steps on another
// grain fail. They run in place, like any call, and their effects then stay pending until the turn applies or undoes
// them. Applying runs none of the program's code, so it cannot fail.
//
// Two cases need a copy of the state. A hold stores the new state beside the old one. And a state's undo log covers only
// one handler, so a grain that has several operations keeps its old state until they have all succeeded.

const (
	// maxEffectBytes limits the effects of one hold, and those of a deciding turn together.
	maxEffectBytes = 4 << 20
	// maxReplyBytes limits the encoded reply of a transaction, because clients accept only messages of
	// a limited size, and a session stores the reply.
	maxReplyBytes = 1 << 20
)

// stepRun is one run of the steps of a transaction on one grain.
type stepRun struct {
	steps     []*Step
	firstStep [1]*Step // saves steps an allocation
	// identity is the same for all steps of a transaction, and stepIndexes has the index of each among them.
	identity    *kind.Identity
	stepIndexes []uint32

	grain  *grain
	before int // the size of the state before the steps
	// target is the grain on which the handlers run, or nil if none has run. If copies is set, it is a copy, which
	// shares everything but its state with the real grain.
	target  *grain
	copies  bool
	changed bool // a step has changed the state
	// touched is true if a step may have changed fields that are not stored.
	touched bool

	// pending is set from the success of all steps until their effects are applied, undone or encoded. Those are
	// the shard's effects, unless aside has them. bytes estimates their size.
	pending bool
	aside   *asideEffects
	bytes   int
	watch   sizeWatch
	moment  kind.Moment // when the steps count as having run, if a deciding turn applies them

	// If err is set, failed is the index in steps of the step that has failed.
	failed int
	err    error
	// transient is set if err must not be stored for retries, because a later attempt of a task may succeed.
	transient bool
	// miss is set if the step has failed because a page was not cached.
	miss *collection.Miss
}

// introduce gives a Turn the identity and the decoded request of the ith step, and says whether that step only reads.
func (k *stepRun) introduce(t *Turn, i int) {
	t.ReadOnly, t.Request = k.steps[i].ReadOnly, k.steps[i].Request
	t.Identity = *k.identity
	if t.Identity.Home != "" {
		t.Identity.Step = k.stepIndexes[i]
	} else { // a hold knows only the transaction's ID
		t.Identity.Number = uint64(k.stepIndexes[i])
	}
}

// fail records the error of a step. The later steps do not run.
func (k *stepRun) fail(i int, err error) {
	k.failed = i
	k.err = err
	k.steps = k.steps[:i]
}

var errSlowStep = failure.New(failure.InvalidField, "the method has a slow handler, so it cannot be part of a transaction")

var errQueryStep = failure.New(failure.InvalidField, "the method is a query method, so it cannot be part of a transaction")

// ran records the result of a step's handler.
func (k *stepRun) ran(i int, changed bool, err error) {
	switch stopOf(err) {
	case runsQuery:
		err = errQueryStep
	case runsSlow:
		err = errSlowStep
	case hasResult, lacksEntry, lacksInbox: // see transactions.runAll
	case parks, lacksRoom, needsSingle: // a step never waits, so it fails
	}
	switch {
	case err != nil:
		k.fail(i, err)
	case changed:
		k.changed = true
	case k.target != nil && k.target.kind.unstored && !k.steps[i].ReadOnly:
		k.touched = true
	}
}

// sizeWatch decides when to measure effects that keep growing, so that they cannot fill the memory before the last step
// has run. A measurement encodes them, so it is repeated only when their estimate has grown by half.
type sizeWatch struct{ measured int }

func (w *sizeWatch) due(estimate int) bool {
	if estimate <= max(2*maxEffectBytes, w.measured+w.measured/2) {
		return false
	}
	w.measured = estimate
	return true
}

// checkGrowth fails the ith step if further steps follow it, and the effects in e are too large already.
func (k *stepRun) checkGrowth(i int, e *effects) {
	if i+1 >= len(k.steps) || !k.watch.due(e.estimate()) {
		return
	}
	stored, err := k.encode(e)
	if err == nil {
		err = checkSizes(stored.SizeVT(), 0)
	}
	if err != nil {
		k.fail(i, err)
	}
}

// missed reports whether a handler needs entries that are not in memory.
func (k *stepRun) missed() bool { return stopOf(k.err) == lacksEntry }

// lacksInbox reports whether the steps need the grain's inbox, which is not in memory.
func (k *stepRun) lacksInbox() bool { return stopOf(k.err) == lacksInbox }

// runSteps runs the steps on a grain that is neither held nor busy. If they succeed, their effects are pending.
// Otherwise the grain is unchanged.
func (tx *transactions) runSteps(g *grain, c *call, k *stepRun) {
	s := tx.shard
	if tx.pending != nil {
		tx.setAside()
	}
	last := len(k.steps) - 1
	k.copies = k.copies || (last > 0 && k.steps[last-1].Reply != nil) // the conditions come first
	if err := s.expire(g, c); err != nil {
		k.fail(0, err)
	} else {
		tx.checkSteps(g, c, k, &s.effects)
	}
	k.grain, k.before = g, g.size()
	for i := 0; i < len(k.steps); i++ { // a failure shortens the slice
		st := k.steps[i]
		if st.Reply == nil {
			k.ran(i, false, tx.check(g, c, st.Command))
			continue
		}
		if !k.copies {
			k.target = g
		} else if k.target == nil && !k.copyState(g, i) {
			break
		}
		tx.running = k
		tx.step = i
		changed, err := s.runHandler(k.target, c, st.Command, st.Reply)
		tx.running = nil
		k.ran(i, changed, err)
		k.checkGrowth(i, &s.effects)
	}
	if k.missed() {
		k.miss = s.collections.miss(g)
	}
	if tx.endSteps(g, k, &s.effects) {
		tx.pending = k
		k.pending = true
	}
}

// checkSteps makes the checks that run no handler: the attempts of tasks, and fencing tokens. It
// adds the tokens to e.
func (tx *transactions) checkSteps(g *grain, c *call, k *stepRun, e *effects) {
	s := tx.shard
	if err := s.tasks.checkCallers(g, c); err != nil {
		k.transient = true
		k.fail(0, err)
		return
	}
	operation := slices.IndexFunc(k.steps, func(st *Step) bool { return st.Reply != nil })
	if operation >= 0 && g.kind.undoes && !g.kind.userCode {
		name := k.steps[operation].Kind
		k.fail(operation, failure.New(failure.UnknownMethod, "a transaction can use a %s only in a condition", name))
	}
	for i, st := range k.steps {
		if st.ReadGuard != nil {
			if err := e.guardRead(s, g, st.ReadGuard); err != nil {
				k.fail(i, err)
				return
			}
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
func (k *stepRun) copyState(g *grain, i int) bool {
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
	k.target = &grain{key: g.key, kind: g.kind, state: state, extra: g.extra, flags: g.flags & (hasCollections | indexed)}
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
			s.effects.discard() // after a Goexit, the run does not end
			err = s.panicked(g, c, recover(), debug.Stack())
		}
	}()
	s.turnArg.Enter(g.key)
	err = state.Check(&s.turnArg, condition)
	returned = true
	return err
}

// endSteps passes on the replies of the steps, whose effects are in e, and reports whether all steps have succeeded.
func (tx *transactions) endSteps(g *grain, k *stepRun, e *effects) bool {
	s := tx.shard
	if g.is(mayHaveLocals) { // the grain is not idle, even if it stays unchanged
		s.locals.touch(g)
	}
	if k.err != nil {
		e.discard()
		return false
	}
	k.bytes = e.estimate()
	if k.changed {
		k.bytes += k.target.size()
	}
	for _, st := range k.steps {
		if st.Call != nil {
			st.SetResult(s.rt.replyVersion(st.KindIndex, st.Command))
		}
	}
	return true
}

// encode returns the stored form of the steps' effects, which are in e.
func (k *stepRun) encode(e *effects) (*storev1.Effects, error) {
	stored := new(storev1.Effects)
	err := e.encode(k.changed, stored)
	if err == nil {
		err = encodeState(k.target, stored)
	}
	if err != nil {
		return nil, failure.Wrap(err, failure.HandlerFailed, "cannot encode the effects; nothing was done: %v", err)
	}
	return stored, nil
}

// asideEffects has the pending effects of one grain, while the shard runs the steps of another. It takes the shard's
// undo log and its collection.Tx along, and gives it others in exchange.
type asideEffects struct {
	effects effects
	turn    Turn
	entries *collection.Tx
	logs    map[*kindGrains]State
}

// maxSpareEffects limits the asideEffects that a shard keeps for reuse.
const maxSpareEffects = 16

// setAside moves the pending effects out of the shard.
func (tx *transactions) setAside() {
	k := tx.pending
	tx.pending = nil
	if last := len(tx.spare) - 1; last >= 0 {
		k.aside, tx.spare = tx.spare[last], tx.spare[:last]
	} else {
		k.aside = &asideEffects{logs: make(map[*kindGrains]State)}
		k.aside.effects.turn = &k.aside.turn
	}
	tx.exchange(k)
}

// exchange swaps the shard's effects with those that a run has aside, if it has any.
func (tx *transactions) exchange(k *stepRun) {
	s, a, of := tx.shard, k.aside, k.grain.kind
	if a == nil {
		return
	}
	s.effects.exchange(&a.effects)
	if k.grain.is(hasCollections) {
		a.entries = s.collections.exchange(a.entries)
	}
	log := a.logs[of]
	if log == nil {
		log = of.kind.New()
	}
	a.logs[of], of.undo = of.undo, log
}

// endPending follows the end of a run's pending effects.
func (tx *transactions) endPending(k *stepRun) {
	tx.exchange(k)
	if k.aside == nil {
		tx.pending = nil
	} else if len(tx.spare) < maxSpareEffects {
		tx.spare = append(tx.spare, k.aside)
	}
	k.pending, k.aside = false, nil
}

// applySteps makes pending effects final. It reports whether anything has to be stored.
func (tx *transactions) applySteps(k *stepRun) (wrote bool) {
	s := tx.shard
	tx.exchange(k)
	wrote = k.changed || s.effects.writes()
	if state := k.changedState(); k.copies && state != nil {
		s.residents.adoptState(k.grain, state)
	}
	s.effects.backdate(k.moment)
	s.effects.apply(s, k.grain, k.changed, k.before)
	tx.endPending(k)
	return wrote
}

// undoSteps discards pending effects, and leaves the grain as it was before the steps.
func (tx *transactions) undoSteps(k *stepRun) {
	s := tx.shard
	tx.exchange(k)
	if k.target == k.grain {
		s.effects.undo(k.grain)
	} else {
		s.effects.discard()
	}
	tx.endPending(k)
}

// storedBytes returns the exact size that pending effects would have in a hold.
func (tx *transactions) storedBytes(k *stepRun) int {
	tx.exchange(k)
	stored, err := k.encode(&tx.shard.effects)
	tx.exchange(k)
	if err != nil {
		return k.bytes
	}
	return stored.SizeVT()
}

// endForHold ends the pending effects of steps that have run on a copy, and returns their stored form.
func (tx *transactions) endForHold(k *stepRun) (*storev1.Effects, error) {
	stored, err := k.encode(&tx.shard.effects)
	tx.undoSteps(k)
	return stored, err
}

// changedState returns the new state, or nil if the steps have not changed the state.
func (k *stepRun) changedState() State {
	if !k.changed && !k.touched {
		return nil
	}
	return k.target.state
}

// runningStep returns the step whose handler is running, or nil.
func (tx *transactions) runningStep() *Step {
	if tx.running == nil {
		return nil
	}
	return tx.running.steps[tx.step]
}

// introduce calls stepRun.introduce for the running step, if there is one.
func (tx *transactions) introduce(t *Turn) {
	if tx.running != nil {
		tx.running.introduce(t, tx.step)
	}
}

// checkSizes refuses a transaction whose effects or results are too large.
func checkSizes(effectBytes, replyBytes int) error {
	if effectBytes > maxEffectBytes {
		return failure.New(failure.Limit,
			"the transaction changes too much in one shard: %d bytes, limit %d; nothing was done", effectBytes, maxEffectBytes)
	}
	if replyBytes > maxReplyBytes {
		return failure.New(failure.Limit, "reply too large: %d bytes, limit %d; nothing was done", replyBytes, maxReplyBytes)
	}
	return nil
}
