package actors

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/imports"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/keyspace"
)

// A Composer is a kind whose commands consist of operations on other grains, each of which a Step describes.
// This file admits such a call, once the grains of its shard are resident. It also runs the operations of a
// Gatherer, which are independent. Those of any other Composer are the steps of a transaction; see
// transactions_turn.go.

// grainOf returns the grain that transactions.admit last found for a step, or nil if no grain was
// found.
func grainOf(st *Step) *grain {
	g, _ := st.Grain.(*grain)
	return g
}

// transactions is the part that runs calls on several grains: transactions, independent operations and
// imports. It stores nothing itself: its changes are committed with the grains, or as decisions.
type transactions struct {
	part
	items []*grain // the grains of the running call
	// running is the capture whose handler is running, and step is the index of that handler's step.
	// Invariant: running is nil between turns.
	running *capture
	step    int
	// alone is the grain of the independent operation whose handler is running.
	// Invariant: alone is nil between turns.
	alone *grain
	// tries has the running tries, by their numbers.
	tries map[uint64]*transaction
	// lostReceipts counts the receipts that purges have followed to this shard without finding a result.
	lostReceipts uint64
	// loadWaiters contains the calls that need the stored decisions.
	// Invariant: empty once those are loaded.
	loadWaiters waitQueue
	// stateChunks has the chunks received so far of each state that is imported in several
	// chunks.
	stateChunks imports.Chunks
}

func (tx *transactions) audit(a *audit) {
	a.require("transactions.running", tx.running == nil && tx.alone == nil)
	a.require("transactions.loadWaiters", !tx.shard.decisions.Loaded() || tx.loadWaiters.len() == 0)
	a.waiting += tx.loadWaiters.len()
}

// stepsOf is like compose for an operation that has just arrived. It also checks that the caller may run
// the steps.
func (r *Runtime) stepsOf(of Composer, op *Operation) ([]Step, error) {
	steps, err := r.compose(of, op.Key, op.Command, op.Reply)
	if err != nil {
		return nil, err
	}
	return steps, r.kinds.refuseSteps(op.Info, steps)
}

// compose splits the command of a Composer into steps, and validates the steps.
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
		st.KindIndex = r.catalog.Index(st.Kind)
		switch {
		case err != nil:
		case each && keyspace.Shard(st.Key, count) != shard:
			return nil, failure.New(failure.InvalidField, "keys %q and %q are in different shards", st.Key, key)
		case st.KindIndex < 0 || (r.kinds[st.KindIndex].composer != nil && st.Imported == nil) || (st.Call != nil && !r.kinds[st.KindIndex].userCode):
			err = r.catalog.Unknown(st.Kind)
		case keyspace.Shard(st.Key, count) != shard && !r.mayPrepare(command, st.KindIndex):
			err = failure.New(failure.CrossShard, "the %s %q is not in the shard of %q; give them the same tag in braces, or use a guard", st.Kind, st.Key, key)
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
	named.Message = fmt.Sprintf("%s[%d]", list, i-first)
	if e.Message != "" {
		named.Message += ": " + e.Message
	}
	return &named
}

// admit runs a transaction's turn, once all its grains are resident.
func (tx *transactions) admit(c *call) {
	s := tx.shard
	if tx.awaitsImport(c) {
		return
	}
	for i := range c.steps {
		if !c.txn.elsewhere(i) && s.residents.memoryFull(c.steps[i].KindIndex, c.steps[i].Key) {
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
		st.Grain = nil
		if st.Err != nil || c.txn.elsewhere(i) {
			continue
		}
		g := s.residents.find(st.KindIndex, st.Key)
		st.Grain, tx.items = g, append(tx.items, g)
		in := st.Imported
		looksUp := s.dedup.needsLookups(g, c, in.GetAnswers())
		if own != nil && st.Call != nil { // the grain may get a receipt
			looksUp = s.dedup.mayBePurging(g)
		}
		if s.residents.needsLoad(g, st.Guard != nil || len(in.GetGuards()) > 0, imports.NeedsInbox(s.rt.kinds[st.KindIndex].indexer, in)) || looksUp {
			last = g // loads run in the order of their requests, so this grain's load finishes last
		}
	}
	switch of, each := s.rt.kinds[c.kindIndex].composer.(Gatherer); {
	case last != nil:
		tx.waitPinned(c, last)
	case !each:
		tx.turn(own, c)
	case !tx.awaitsHold(c):
		tx.eachTurn(c, of)
	}
	clear(tx.items)
}

// awaitsHold reports whether a call with independent operations has to wait, because one of its grains is held.
func (tx *transactions) awaitsHold(c *call) bool {
	at := slices.IndexFunc(tx.items, func(g *grain) bool { return g.is(held) })
	if at >= 0 {
		tx.shard.holds.await(tx.items[at], c)
	}
	return at >= 0
}

// waitPinned makes a call wait for the load of one of its grains, and keeps the call's other grains
// resident. Otherwise, loading one of the grains could evict another of them when memory is short.
func (tx *transactions) waitPinned(c *call, on *grain) {
	for _, g := range tx.items {
		if g != nil {
			g.extras().pins++
			c.pins = append(c.pins, g)
		}
	}
	on.extras().loadWaiters.add(&tx.shard.waiting, c)
}

// eachTurn runs the turn of a call whose operations succeed or fail independently.
func (tx *transactions) eachTurn(c *call, of Gatherer) {
	s := tx.shard
	if s.readOnly {
		c.complete(s.errReadOnly)
		return
	}
	c.epoch, c.wrote = s.ownership.epoch(), true
	for i := range c.steps {
		st := &c.steps[i]
		if st.Err == nil {
			st.Err = s.expire(grainOf(st), c)
		}
		if st.Err == nil {
			st.Err = tx.runAlone(c, st)
		}
	}
	s.counts.turns.Add(uint64(len(c.steps)))
	of.Gather(c.steps, c.reply)
	var err error
	if c.client != nil {
		_, err = s.sessions.keepResult(nil, c, false, nil)
	}
	s.gate.answer(nil, tx.stepFlags(c), c, err)
}

// runAlone runs one independent operation.
func (tx *transactions) runAlone(c *call, st *Step) error {
	s := tx.shard
	g := grainOf(st)
	if st.Imported != nil {
		return tx.importKey(g, c, st)
	}
	if st.Guard != nil {
		if err := s.effects.guard(s, g, st.Guard); err != nil {
			return err
		}
	}
	return tx.handleAlone(g, c, st.Command, st.Reply)
}

// handleAlone runs the handler of an independent operation, and applies its effects.
func (tx *transactions) handleAlone(g *grain, c *call, command, reply proto.Message) error {
	s := tx.shard
	before := g.size()
	tx.alone = g
	changed, err := s.runHandler(g, c, command, reply)
	tx.alone = nil
	s.effects.apply(s, g, changed, before)
	return err
}

// abandon ends the step or the independent operation whose handler does not return. It returns the grain
// on which that handler runs, which is a copy for a step. It returns nil if no such handler is running.
func (tx *transactions) abandon() *grain {
	g := tx.alone
	if tx.running != nil {
		g = tx.running.copy
	}
	tx.running = nil
	tx.alone = nil
	return g
}

// stepFlags returns the combined flags of all grains that the steps have read or changed, and of the
// call's session.
func (tx *transactions) stepFlags(c *call) (flags grainFlags) {
	s := tx.shard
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

// skipUnreadable removes from q the calls that consist of independent operations. It resumes
// those calls, which then skip their operations on the grain g, whose record cannot be decoded.
func (tx *transactions) skipUnreadable(g *grain, q *waitQueue, err error) {
	s := tx.shard
	independent := q.extract(func(c *call) bool { return c.steps != nil && s.rt.kinds.gathers(c.kindIndex) })
	for c := range independent.all {
		for i := range c.steps {
			if st := &c.steps[i]; st.Key == g.key {
				st.Err = err
			}
		}
	}
	independent.resume()
}
