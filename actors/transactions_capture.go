package actors

import (
	"context"
	"runtime/debug"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// The steps of a transaction on one grain are captured: they run on a copy of the state, and everything
// else that they do is encoded. Adopting the copy and those effects runs none of the program's code, so it
// cannot fail. A hold also encodes the copy, so that it can be adopted after a restart with another program.

const (
	// maxEffectBytes limits the effects of one hold, and those of a deciding turn together.
	maxEffectBytes = 4 << 20
	// maxReplyBytes limits the encoded reply of a transaction, because clients accept only messages of
	// a limited size, and a session stores the reply.
	maxReplyBytes = 1 << 20
)

// capture is one run of the steps of a transaction on one grain.
type capture struct {
	steps []*Step
	// id and places identify the steps: the transaction's ID, and the index of each among all steps.
	id     string
	places []uint32

	copy    *grain // shares everything but its state with the real grain
	effects storev1.Effects
	// If err is set, failed is the index in steps of the step that has failed.
	failed int
	err    error
	// unkept is set if err must not be stored for retries, because a later attempt of a task may succeed.
	unkept bool
}

// introduce describes a step to its turn.
func (k *capture) introduce(t *Turn, i int) {
	t.ReadOnly = k.steps[i].ReadOnly
	t.Identity = kind.Identity{Of: k.id, Number: uint64(k.places[i])}
}

// fail records the error of a step. The later steps do not run.
func (k *capture) fail(i int, err error) {
	k.failed, k.err = i, err
	k.steps = k.steps[:i]
}

// missed reports whether a handler needs entries that are not in memory.
func (k *capture) missed() bool {
	_, again := k.err.(kind.Rerun)
	return again
}

var errSlowStep = failure.New(failure.InvalidField, "the method has a slow handler, so it cannot be part of a transaction")

// stepError returns the error of a step whose handler has returned err.
func stepError(err error) error {
	_, slow := err.(kind.Slow)
	_, again := err.(kind.Rerun)
	if slow && !again {
		return errSlowStep
	}
	return err
}

// capture runs the steps on a grain that is neither held nor busy, and leaves the grain unchanged.
func (tx *transactions) capture(g *grain, c *call, k *capture) {
	s := tx.shard
	tx.admitSteps(g, c, k)
	s.collections.undo()
	for i := 0; i < len(k.steps); i++ {
		st := k.steps[i]
		if st.Reply == nil {
			if err := tx.check(g, c, st.Command); err != nil {
				k.fail(i, err)
			}
			continue
		}
		if k.copy == nil && !k.copyState(g, i) {
			break
		}
		tx.running, tx.step = k, i
		changed, err := s.apply(k.copy, c, st.Command, st.Reply)
		tx.running = nil
		if err != nil {
			k.fail(i, stepError(err))
			break
		}
		s.waits.wakeUp(g) // harmless if a later step fails: a woken call checks the state again
		k.effects.Changed = k.effects.GetChanged() || changed
	}
	if k.copy != nil {
		k.effects.Listing = s.indexes.capture()
		k.effects.Collections = s.collections.capture()
		tx.encodeEffects(c, k)
	}
}

// admitSteps makes the checks that run no handler: expiry, the attempts of tasks, and fencing tokens.
func (tx *transactions) admitSteps(g *grain, c *call, k *capture) {
	s := tx.shard
	err := s.expire(g, c)
	if err == nil && g.kind.tasks {
		err = s.tasks.checkCallers(g, c)
		k.unkept = err != nil
	}
	if err != nil {
		k.fail(0, err)
		return
	}
	if i := slices.IndexFunc(k.steps, func(st *Step) bool { return st.Reply != nil }); i >= 0 && g.kind.undoes && !g.kind.detaches {
		k.fail(i, failure.New(failure.UnknownMethod, "a transaction can use a %s only in a condition", k.steps[i].Kind))
	}
	marks, passed, err := s.guards.capture(g, k.steps)
	if err != nil {
		k.fail(passed, err)
	}
	k.effects.Guards = marks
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

// changedState returns the new state, or nil if the steps have not changed the state.
func (k *capture) changedState() State {
	if !k.effects.GetChanged() {
		return nil
	}
	return k.copy.state
}

// encodeState adds the new state to the effects.
func (k *capture) encodeState() (err error) {
	if state := k.changedState(); state != nil {
		k.effects.State, err = state.Append(make([]byte, 0, recordOverhead+k.copy.size()))
	}
	return err
}

// effectBytes returns the size of some captures. It encodes their states only if an estimate exceeds the limit.
func effectBytes(captures []capture) int {
	estimate, exact := 0, 0
	for i := range captures {
		k := &captures[i]
		if estimate += k.effects.SizeVT(); k.changedState() != nil {
			estimate += k.copy.size()
		}
	}
	if estimate <= maxEffectBytes {
		return estimate
	}
	for i := range captures {
		if captures[i].encodeState() != nil {
			return estimate
		}
		exact += captures[i].effects.SizeVT()
	}
	return exact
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
			err = s.panicked(g, c, recover(), debug.Stack())
		}
	}()
	s.turnArg.Enter(g.key)
	err = state.Check(&s.turnArg, condition)
	returned = true
	return err
}

// encodeEffects takes the messages of the turn, and passes on the replies.
func (tx *transactions) encodeEffects(c *call, k *capture) {
	s, e := tx.shard, &k.effects
	defer s.dropSent()
	if finished := s.turnArg.Finished; finished != nil {
		s.turnArg.Finished = nil
		finished()
	}
	if k.err != nil {
		return
	}
	var err error
	for i := 0; i < len(s.turnArg.Sent) && err == nil; i++ {
		var m *storev1.SentMessage
		m, err = s.turnArg.Sent[i].Encode()
		e.Messages = append(e.Messages, m)
	}
	if err != nil {
		k.fail(len(k.steps)-1, failure.Wrap(err, failure.HandlerFailed, "cannot encode a message; nothing was done"))
		return
	}
	if info := c.info.Inherited(); info != nil && len(e.GetMessages()) > 0 {
		e.Info = info.Append(nil)
	}
	for _, st := range k.steps {
		if st.Call != nil {
			st.SetResult(s.rt.replyVersion(st.KindIndex, st.Command))
		}
	}
}

// abandon ends a capture whose handler does not return. It returns the copy on which the handler runs, and
// the real grain, or nil if no capture is running.
func (tx *transactions) abandon() (copied, of *grain) {
	k := tx.running
	if k == nil {
		return nil, nil
	}
	tx.running = nil
	tx.shard.dropSent()
	tx.shard.indexes.undo()
	return k.copy, k.copy.kind.grains.Get(k.copy.key)
}

// runningStep returns the step whose handler is running, or nil.
func (tx *transactions) runningStep() *Step {
	if tx.running == nil {
		return nil
	}
	return tx.running.steps[tx.step]
}

// introduce describes the running step to its turn, if there is one.
func (tx *transactions) introduce(t *Turn) {
	if tx.running != nil {
		tx.running.introduce(t, tx.step)
	}
}

// checkSizes refuses a transaction whose effects or results are too large.
func checkSizes(effectBytes int, reply proto.Message) error {
	if effectBytes > maxEffectBytes {
		return failure.New(failure.Limit, "the transaction changes too much in one shard: %d bytes, limit %d; nothing was done", effectBytes, maxEffectBytes)
	}
	if n := codec.Size(reply); n > maxReplyBytes {
		return failure.New(failure.Limit, "reply too large: %d bytes, limit %d; nothing was done", n, maxReplyBytes)
	}
	return nil
}

// writes reports whether effects change anything.
func writes(e *storev1.Effects) bool {
	return e.GetChanged() || len(e.GetGuards()) > 0 || len(e.GetMessages()) > 0 || e.GetCollections() != nil
}

// newState returns the state that stored effects give a grain, or nil if they do not change the state.
func newState(g *grain, e *storev1.Effects) (State, error) {
	if !e.GetChanged() {
		return nil, nil
	}
	state := g.kind.kind.New()
	if len(e.GetState()) == 0 {
		return state, nil
	}
	return state, record.DecodeState(state, e.GetState())
}

// adopt applies effects to their grain, whose guards and inbox must be loaded if the effects concern them.
// state is the new state, or nil, and ran is the moment of the capture.
func (tx *transactions) adopt(g *grain, e *storev1.Effects, state State, ran kind.Moment) {
	s, before := tx.shard, g.size()
	if state != nil {
		g.state = state
	}
	if len(e.GetGuards()) > 0 {
		s.guards.adopt(g, e.GetGuards())
	}
	s.turnArg.Info = nil
	if len(e.GetInfo()) > 0 {
		s.turnArg.Info, _ = callinfo.Decode(e.GetInfo())
	}
	for _, m := range e.GetMessages() {
		s.turnArg.Sent = append(s.turnArg.Sent, kind.DecodeMessage(m))
	}
	s.mail.backdate(ran)
	s.indexes.adopt(g, e.GetListing())
	s.collections.adopt(g, e.GetCollections())
	s.finishTurn(g, e.GetChanged() || len(e.GetGuards()) > 0, before)
}

// offShard repeats a capture after a miss. It runs like any other kind.Rerun: off the shard, while its
// grain is busy, and with entries that are read from the store.
type offShard struct {
	*capture

	turn  Turn
	lists bool // the index entries are needed
}

// newOffShard returns a run of the steps of k, which has just been created.
func (tx *transactions) newOffShard(g *grain, c *call, k *capture) *offShard {
	s := tx.shard
	tx.admitSteps(g, c, k)
	if len(k.steps) > 0 {
		k.copyState(g, 0)
	}
	s.turnArg.Enter(g.key)
	s.turnArg.Info = c.info
	return &offShard{capture: k, turn: s.turnArg.Detached(), lists: s.indexes.maintains(g)}
}

// Error implements error.
func (o *offShard) Error() string { return "actors: a transaction has to wait for entries" }

// State implements kind.Rerun.
func (o *offShard) State() State { return o.copy.state }

// Run implements kind.Slow.
func (o *offShard) Run(_ context.Context, run *kind.SlowRun) {
	if len(o.steps) == 0 {
		return
	}
	o.turn.Entries = run.Entries
	state, _ := o.copy.state.(Undoer) // only user-defined kinds have collections
	log := o.copy.kind.kind.New()
	for i, st := range o.steps {
		state.Begin(log)
		o.introduce(&o.turn, i)
		changed, err := state.Apply(&o.turn, st.Command, st.Reply)
		if indexed, ok := state.(kind.Indexed); ok && err == nil && changed && o.lists {
			var l kind.Listing
			l, err = indexed.List(&o.turn, nil)
			o.effects.Listing = storedListing(l)
		}
		if err != nil {
			o.fail(i, stepError(err))
			return
		}
		o.effects.Changed = o.effects.GetChanged() || changed
	}
}

// finishOffShard completes the capture of a call whose run has ended, and returns it.
func (tx *transactions) finishOffShard(g *grain, c *call) *capture {
	s := tx.shard
	o, _ := c.slow.handler.(*offShard)
	if c.slow.broken != nil {
		return &capture{places: o.places, err: s.waits.slowFailed(g, c)}
	}
	if o.err != nil {
		return o.capture
	}
	s.turnArg.Info = c.info
	s.turnArg.Sent = append(s.turnArg.Sent, o.turn.Sent...)
	if len(s.turnArg.Sent) > 0 {
		if err := s.mail.refuseSend(g); err != nil {
			s.dropSent()
			return &capture{places: o.places, err: err}
		}
	}
	o.effects.Collections = c.slow.entries.Changes()
	tx.encodeEffects(c, o.capture)
	return o.capture
}
