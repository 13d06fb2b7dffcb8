package actors

import (
	"fmt"
	"runtime/debug"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/keyspace"
)

// Transactions. A Composer is a kind whose commands consist of steps on other grains of the shard.
// The shard waits until all those grains are resident, expires the grains that are due, and runs
// the steps in one turn. If a step fails, the earlier steps are undone. A commit starts between
// turns and takes all dirty states, so a commit contains either all or none of a transaction's
// changes. The reply is sent once every state that the steps read or changed is durable.

// maxReplyBytes limits the encoded reply of a transaction, because clients accept only messages of
// a limited size, and a session stores the reply.
const maxReplyBytes = 1 << 20

// grainOf returns the grain that transactions.admit last found for a step, or nil if no grain was
// found.
func grainOf(st *Step) *grain {
	g, _ := st.Grain.(*grain)
	return g
}

// transactions is the part that runs calls on several grains: transactions, independent steps and
// imports. This part stores nothing itself; its changes are committed with the grains.
type transactions struct {
	part
	items []*grain // the grains of the running call
	// Invariant: empty between turns.
	undone undoLog
	// stateChunks holds the chunks received so far of each state that is imported in several
	// chunks.
	stateChunks map[*grain][]byte
}

func (tx *transactions) audit(a *audit) { a.require("transactions.undone", len(tx.undone.steps) == 0) }

// undoLog records how to undo the steps of the running transaction.
type undoLog struct {
	steps  []undoStep
	weight int // the size of the next commit before the steps
}

// undoStep is one grain as it was before a step.
type undoStep struct {
	grain *grain
	state State // nil if only the guards changed
	size  int
	// guarded is set if the step changed the grain's fencing tokens. In that case, the fields named
	// marks and changed hold the earlier values of the guardTable fields with the same names.
	guarded, changed bool
	marks            []record.Mark
}

// compose splits the command of a Composer into steps, and validates the steps. The keys of all
// steps must be in the same shard as the call's own key.
func (r *Runtime) compose(of Composer, key string, command, reply proto.Message) ([]Step, error) {
	steps, err := of.Compose(command, reply)
	if err != nil {
		return nil, err
	}
	_, each := of.(Gatherer)
	count := uint32(len(r.shards))
	shard := keyspace.Shard(key, count)
	for i := range steps {
		st := &steps[i]
		err := keyspace.Check(st.Key)
		if each && err != nil {
			st.Err = err
			continue
		}
		if err == nil && st.Guard != nil {
			err = checkGuard(st.Guard)
		}
		st.KindIndex = r.kindOf(st.Kind)
		switch {
		case err != nil:
		case each && keyspace.Shard(st.Key, count) != shard:
			return nil, failure.New(failure.InvalidField, "keys %q and %q are in different shards", st.Key, key)
		case keyspace.Shard(st.Key, count) != shard:
			err = failure.New(failure.CrossShard, "keys %q and %q are in different shards; give them the same tag in braces", st.Key, key)
		case st.KindIndex < 0 || (r.kinds[st.KindIndex].composer != nil && st.Imported == nil):
			err = r.unknownKind(st.Kind)
		}
		if err != nil {
			return nil, blame(steps, i, err)
		}
		if st.Imported != nil {
			st.Err = r.convertImport(st)
		}
	}
	return steps, nil
}

// blame adds the index of the failed step to its error.
func blame(steps []Step, i int, err error) error {
	list, first := "conditions", 0
	if steps[i].Reply != nil {
		list = "operations"
		for steps[first].Reply == nil {
			first++
		}
	}
	e, ok := err.(*failure.Error)
	if !ok {
		return failure.Wrap(err, failure.HandlerFailed, "%s[%d] cannot be part of a transaction; nothing was done", list, i-first)
	}
	named := *e
	named.Message = fmt.Sprintf("%s[%d]: %s", list, i-first, e.Message)
	return &named
}

// admit runs a transaction's turn, once all its grains are resident.
func (tx *transactions) admit(c *call) {
	s := tx.shard
	if tx.awaitsImport(c) {
		return
	}
	for i := range c.steps {
		if s.residents.memoryFull(c.steps[i].KindIndex, c.steps[i].Key) {
			s.refuse(c, errMemoryFull)
			return
		}
	}
	tx.items = tx.items[:0]
	var own, last *grain
	if c.idempotencyKey != "" {
		own = s.residents.find(c.kindIndex, c.key)
		tx.items = append(tx.items, own)
		if s.dedup.needsLookup(own, c, c.idempotencyKey) || own.is(loading) {
			last = own
		}
	}
	for i := range c.steps {
		st := &c.steps[i]
		if broken := c.broken[st.Key]; broken != nil {
			st.Err = broken
		}
		if st.Err != nil {
			continue
		}
		g := s.residents.find(st.KindIndex, st.Key)
		st.Grain, tx.items = g, append(tx.items, g)
		in := st.Imported
		looksUp := s.dedup.needsLookups(g, c, in.GetAnswers())
		if s.residents.needsLoad(g, st.Guard != nil || len(in.GetGuards()) > 0, len(in.GetMessages()) > 0) || looksUp {
			last = g // loads run in the order of their requests, so this grain's load finishes last
		}
	}
	switch of, each := s.rt.kinds[c.kindIndex].composer.(Gatherer); {
	case last != nil:
		tx.waitPinned(c, last)
	case each:
		tx.eachTurn(c, of)
	default:
		tx.stepsTurn(own, c)
	}
	clear(tx.items)
}

// waitPinned makes a call wait for the load of one of its grains, and keeps the call's other grains
// resident. Otherwise, loading one of the grains could evict another of them when memory is short.
func (tx *transactions) waitPinned(c *call, on *grain) {
	for _, g := range tx.items {
		if g != nil {
			g.extras().holds++
			c.pins = append(c.pins, g)
		}
	}
	tx.shard.wait(&on.extras().loadWaiters, c)
}

// unpin releases the grains that waitPinned kept resident.
func (c *call) unpin() {
	for i, g := range c.pins {
		g.extra.holds--
		g.tidy()
		c.pins[i] = nil
	}
	c.pins = c.pins[:0]
}

// eachTurn runs the turn of a call whose steps succeed or fail independently.
func (tx *transactions) eachTurn(c *call, of Gatherer) {
	s := tx.shard
	c.epoch, c.wrote = s.ownership.epoch(), true
	for i := range c.steps {
		st := &c.steps[i]
		if st.Err == nil {
			st.Err = s.expire(grainOf(st), c)
		}
		if st.Err == nil {
			st.Err = tx.stepAlone(c, st)
		}
	}
	s.counts.turns.Add(uint64(len(c.steps)))
	of.Gather(c.steps, c.reply)
	var err error
	if c.client != nil {
		_, err = s.sessions.keepResult(nil, c, false, nil)
	}
	s.gate.answer(nil, tx.acceptSteps(c), c, err)
}

// stepAlone runs one independent step.
func (tx *transactions) stepAlone(c *call, st *Step) error {
	s := tx.shard
	g := grainOf(st)
	if st.Imported != nil {
		return tx.importStep(g, c, st)
	}
	size := g.size()
	changed, err := s.applyStep(g, c, st)
	if err != nil {
		return err
	}
	if st.Guard != nil {
		changed = s.guards.note(g, st.Guard) || changed
	}
	s.finishTurn(g, changed, size)
	return nil
}

// applyStep checks the step's guard, if it has one, and then runs the handler.
func (s *shard) applyStep(g *grain, c *call, st *Step) (changed bool, err error) {
	if st.Guard != nil {
		if err := s.guards.check(g, st.Guard); err != nil {
			return false, err
		}
	}
	return s.apply(g, c, st.Command, st.Reply)
}

// stepsTurn runs the turn of a transaction. The argument "own" is the grain that stores the call's
// result under its idempotency key, or nil if the call has no such key.
func (tx *transactions) stepsTurn(own *grain, c *call) {
	s := tx.shard
	c.epoch = s.ownership.epoch()
	if own != nil && s.dedup.answerRepeat(own, c) {
		return
	}
	tx.undone.weight = s.gate.size()
	for i := range c.steps {
		if err := s.expire(grainOf(&c.steps[i]), c); err != nil {
			c.complete(blame(c.steps, i, err))
			return
		}
	}
	err := tx.runSteps(c)
	_, err = s.keepResult(own, c, false, err)
	c.wrote = c.idempotencyKey != "" || c.client != nil || len(tx.undone.steps) > 0
	flags := tx.acceptSteps(c)
	s.gate.answer(own, flags, c, err)
}

// runSteps applies either all steps or none.
func (tx *transactions) runSteps(c *call) error {
	s := tx.shard
	tx.undone.weight = s.gate.size()
	for i := range c.steps {
		if err := tx.step(c, &c.steps[i]); err != nil {
			tx.undo()
			return blame(c.steps, i, err)
		}
	}
	s.counts.turns.Add(uint64(len(c.steps)))
	if n := proto.Size(c.reply); n > maxReplyBytes {
		tx.undo()
		return failure.New(failure.Limit, "reply too large: %d bytes, limit %d; nothing was done", n, maxReplyBytes)
	}
	return nil
}

// step runs one step and records how to undo it.
func (tx *transactions) step(c *call, st *Step) error {
	s := tx.shard
	g := grainOf(st)
	if st.Reply == nil {
		return tx.check(g, c, st.Command)
	}
	if _, large := g.state.(Undoer); large {
		return failure.New(failure.UnknownMethod, "a transaction can use a %s only in a condition", st.Kind)
	}
	size := g.size()
	changed, err := s.applyStep(g, c, st)
	if err != nil {
		return err
	}
	s.waits.wakeUp(g) // harmless if a later step fails: a woken call checks the state again
	u := undoStep{grain: g, size: size}
	if changed {
		u.state = g.kind.kind.New()
		u.state.Assign(g.kind.undo)
	}
	if st.Guard != nil {
		t := g.guards()
		u.marks, u.changed = t.marks, t.changed
		u.guarded = s.guards.note(g, st.Guard)
	}
	if changed || u.guarded {
		tx.undone.steps = append(tx.undone.steps, u)
	}
	return nil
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

// undo undoes the changes of the steps, the last one first.
func (tx *transactions) undo() {
	s := tx.shard
	for i := range slices.Backward(tx.undone.steps) {
		u := &tx.undone.steps[i]
		if u.state != nil {
			u.grain.state.Assign(u.state)
		}
		if u.guarded {
			s.guards.set(u.grain, u.marks)
			u.grain.guards().changed = u.changed
		}
	}
	s.gate.charge(tx.undone.weight - s.gate.size())
	tx.forgetUndo()
}

func (tx *transactions) forgetUndo() {
	clear(tx.undone.steps)
	tx.undone.steps = tx.undone.steps[:0]
}

// acceptSteps marks as dirty the grains that the steps changed. It returns the combined flags of
// all grains that the steps read or changed.
func (tx *transactions) acceptSteps(c *call) (flags grainFlags) {
	s := tx.shard
	for i := range tx.undone.steps {
		u := &tx.undone.steps[i]
		s.gate.markChanged(u.grain, u.size)
	}
	tx.forgetUndo()
	for i := range c.steps {
		if g := grainOf(&c.steps[i]); g != nil {
			flags |= g.flags
		}
	}
	if flags&dirty != 0 { // even if the transaction only read the dirty state
		s.gate.requireAll()
	}
	if c.client != nil {
		flags |= c.client.flags
	}
	return flags
}

// skipUnreadable removes from the list l the calls that consist of independent steps. It resumes
// those calls, which then skip their steps on the grain g, whose record cannot be decoded.
func (tx *transactions) skipUnreadable(g *grain, l *callList, err error) {
	s := tx.shard
	independent := l.extract(func(c *call) bool { return c.steps != nil && s.rt.gathers(c.kindIndex) })
	for c := independent.first; c != nil; c = c.next {
		if c.broken == nil {
			c.broken = make(map[string]error)
		}
		c.broken[g.key] = err
	}
	s.resume(&independent)
}
