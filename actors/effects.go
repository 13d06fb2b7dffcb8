package actors

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/collection"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/callinfo"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// effects is all that a handler has changed, until its turn ends. This file has the only list of such
// things. Every path that runs a handler ends in one of these ways:
//
//	begin ─► run ─┬─► apply                       the handler has succeeded
//	              ├─► undo                        it has failed, or its transaction has
//	              ├─► abandon                     it does not return
//	              └─► encode ─► decode ─► apply   it is a step of a hold, which commits later
//
// A handler changes the state in place, so the state is not a field, and the callers pass on whether it
// has changed. A deletion or a purge consists of an empty state, cleared collections and a message that
// cancels others.
//
// A new kind of effect needs a field here or in Turn, one in storev1.Effects, and a line in each of the
// methods empty, discard, apply, exchange, encode and decode. TestEveryEffectIsOnEveryPath checks that.
//
// The shard has one effects for all its turns. A transaction with several grains in the shard sets the effects
// of each aside while the next one runs; see effects.exchange. Steps that run off the shard have their own
// effects, and there use only the methods that take no shard.
//
// Invariant: the shard's effects are empty between turns.
type effects struct {
	// turn is what the handler is given. The kind leaves the messages in its field Sent, which inherit its
	// field Info, and may set its field Finished.
	turn *Turn
	// entries has the changes to tables and feeds. It is nil if the grain cannot have any.
	// Invariant: it equals turn.Entries.
	entries *collection.Tx
	// woken has the names of the waiters that the handler has woken.
	woken []string
	// marks has all fencing tokens of the grain, or is nil if they are unchanged.
	marks        []record.GuardMark
	indexEntries pendingIndexEntries
}

// pendingIndexEntries has the index entries of the state that a handler has produced.
type pendingIndexEntries struct {
	computed bool // otherwise the other fields mean nothing
	changed  bool // otherwise the turn is a visit that has left the state as it was
	found    kind.Listing
}

func (e *effects) audit(a *audit) { a.require("shard.effects", e.empty()) }

// empty reports whether nothing is left of a handler's run.
func (e *effects) empty() bool {
	return e.turn.Finished == nil &&
		e.marks == nil &&
		!e.indexEntries.computed &&
		e.entries == nil &&
		len(e.turn.Sent) == 0 &&
		len(e.woken) == 0
}

// writes reports whether anything but the state has to be stored. Index entries follow from the state.
func (e *effects) writes() bool {
	return e.marks != nil || len(e.turn.Sent) > 0 || (e.entries != nil && e.entries.Changed())
}

// guard checks the fencing token under which a handler is about to run. Like any other effect, the token
// is recorded only if the handler succeeds. The grain's guards must be loaded.
func (e *effects) guard(s *shard, g *grain, guard *handles.Guard) error {
	current := e.currentMarks(g)
	if err := s.guards.check(current, guard); err != nil {
		return err
	}
	if marks := record.WithMark(current, guard, s.now(), s.rt.useNewForms); marks != nil {
		e.marks = marks
	}
	return nil
}

// guardRead is like guard for a step that only reads, and so is never refused for its token.
func (e *effects) guardRead(s *shard, g *grain, guard *handles.Guard) error {
	marks, err := record.WithReadMark(e.currentMarks(g), guard, s.now(), s.rt.useNewForms)
	if err != nil {
		s.counts.overloaded.Add(1)
	} else if marks != nil {
		e.marks = marks
	}
	return err
}

// currentMarks returns the grain's fencing tokens, including those of the transaction's earlier steps.
func (e *effects) currentMarks(g *grain) []record.GuardMark {
	if e.marks != nil {
		return e.marks
	}
	return g.guards().marks
}

// useEntries makes the handler read and change its collections through tx, which may be nil.
func (e *effects) useEntries(tx *collection.Tx) {
	e.entries = tx
	e.turn.Entries = nil
	if tx != nil {
		e.turn.Entries = tx
	}
}

// hasEntries reports whether the collections are already in use, as they are after an earlier step of the
// same transaction.
func (e *effects) hasEntries() bool { return e.entries != nil }

// entryBytes returns the approximate size of the changes to collections.
func (e *effects) entryBytes() int {
	if e.entries == nil {
		return 0
	}
	return e.entries.Written()
}

// wake notes a wake-up; see kind.Turn.Wake.
func (e *effects) wake(waiter string) { e.woken = append(e.woken, waiter) }

// begin saves what undo needs to restore the state.
func (*effects) begin(g *grain) {
	if g.kind.undoes {
		if u, ok := g.state.(Undoer); ok {
			u.Begin(g.kind.undo)
			return
		}
	}
	g.kind.undo.Assign(g.state)
}

// run runs the handler of a command. If lists is set, it also computes the index entries.
func (e *effects) run(g *grain, command, reply proto.Message, lists bool) (changed bool, err error) {
	changed, err = g.state.Apply(e.turn, command, reply)
	if lists && err == nil {
		err = e.list(g, command, changed)
	}
	return changed, err
}

// list runs the index functions after a handler has succeeded, if the handler has changed the state or
// the turn is a visit. If list fails, so does the turn.
func (e *effects) list(g *grain, command proto.Message, changed bool) error {
	v, visit := command.(*kind.Visit)
	state, ok := g.state.(kind.Indexed)
	if !ok || (!changed && !visit) {
		return nil
	}
	found, err := state.List(e.turn, e.indexEntries.found.Entries[:0], nil)
	if found.Partial && visit && !v.State && !v.Entries { // the other indexes can be completed
		v.ListError, v.Failed = err, found.Failed
		found.Entries = g.indexEntries().AppendOf(found.Entries, found.Failed)
	} else if err != nil {
		return err
	}
	e.indexEntries = pendingIndexEntries{computed: true, changed: changed, found: found}
	return nil
}

// discardIndexEntries drops the index entries that list has computed.
func (e *effects) discardIndexEntries() { e.indexEntries.computed = false }

// backdate notes that the handler ran earlier than its effects are applied.
func (e *effects) backdate(ran kind.Moment) {
	for i := range e.turn.Sent {
		e.turn.Sent[i].Ran = ran
	}
}

// undo restores the state that begin has saved, and discards all other effects.
func (e *effects) undo(g *grain) {
	if u, ok := g.state.(Undoer); ok && g.kind.undoes {
		u.Undo()
	} else {
		g.state.Assign(g.kind.undo)
	}
	e.discard()
}

// discard drops all effects but those on the state, which can no longer be undone afterwards.
func (e *effects) discard() {
	e.freeUndoData()
	e.marks = nil
	e.indexEntries.computed = false
	if e.entries != nil {
		e.entries.Discard()
		e.useEntries(nil)
	}
	e.dropSent()
	e.dropWoken()
}

// abandon is like discard for a handler that has not returned. It leaves alone whatever that handler may
// still be using.
func (e *effects) abandon() {
	e.turn.Finished = nil
	e.useEntries(nil)
	e.indexEntries = pendingIndexEntries{}
	e.discard()
}

func (e *effects) freeUndoData() {
	t := e.turn
	if free := t.Finished; free != nil {
		t.Finished = nil
		free()
	}
}

func (e *effects) dropSent() {
	clear(e.turn.Sent)
	e.turn.Sent = e.turn.Sent[:0]
}

func (e *effects) dropWoken() {
	clear(e.woken)
	e.woken = e.woken[:0]
}

// apply ends a turn of g, and adds its effects to the next commit. It may also follow undo. The last
// argument is the size that the state had before the turn. If the reply must wait for a local queue that is
// backed up, apply returns that queue.
func (e *effects) apply(s *shard, g *grain, changed bool, before int) (behind *localQueue) {
	if e.turn.Finished != nil {
		e.freeUndoData()
	}
	if e.marks != nil {
		s.guards.set(g, e.marks)
		e.marks = nil
	}
	if changed {
		s.gate.markChanged(g, before)
	}
	if e.indexEntries.computed {
		e.indexEntries.computed = false
		s.indexes.update(g, &e.indexEntries.found, e.indexEntries.changed)
	}
	if tx := e.entries; tx != nil {
		e.useEntries(nil)
		s.collections.apply(g, tx, changed)
	}
	if g.is(mayHaveLocals) {
		s.locals.touch(g)
	}
	if len(e.turn.Sent) > 0 {
		behind = s.mail.send(g, e.turn)
		e.dropSent()
	}
	if len(e.woken) > 0 {
		s.waits.wakeUp(g, e.woken)
		e.dropWoken()
	}
	return behind
}

// exchange swaps the effects with others, which have a Turn of their own.
func (e *effects) exchange(other *effects) {
	t, u := e.turn, other.turn
	t.Sent, u.Sent = u.Sent, t.Sent
	t.Info, u.Info = u.Info, t.Info
	t.Finished, u.Finished = u.Finished, t.Finished
	e.woken, other.woken = other.woken, e.woken
	e.marks, other.marks = other.marks, e.marks
	e.indexEntries, other.indexEntries = other.indexEntries, e.indexEntries
	entries := e.entries
	e.useEntries(other.entries)
	other.useEntries(entries)
}

// estimate returns roughly the size of the stored form, without the state.
func (e *effects) estimate() int {
	bytes := e.entryBytes()
	if e.indexEntries.computed {
		bytes += len(e.indexEntries.found.Entries)
	}
	for i := range e.turn.Sent {
		m := &e.turn.Sent[i]
		bytes += recordOverhead + len(m.Key) + len(m.Request) + m.Size + len(m.Info)
	}
	return bytes
}

// encode writes the effects in their stored form, and leaves them as they are. The state is left to encodeState.
func (e *effects) encode(changed bool, into *storev1.Effects) error {
	into.Changed = changed
	if e.marks != nil {
		into.Guards = record.AppendMarks(nil, e.marks)
	}
	if e.indexEntries.computed {
		found := &e.indexEntries.found
		into.Listing = &storev1.Listing{Entries: bytes.Clone(found.Entries), Empty: found.Empty, Tracked: found.Tracked}
	}
	if e.entries != nil {
		into.Collections = e.entries.Changes()
	}
	for i := range e.turn.Sent {
		m, err := e.turn.Sent[i].Encode()
		if err != nil {
			return err
		}
		into.Messages = append(into.Messages, m)
	}
	if len(e.turn.Sent) > 0 {
		into.Info = e.turn.Info.Inherited().Append(nil)
	}
	return nil
}

// decode reverses encode. The argument state is the new state, or nil if the grain keeps its own.
func (e *effects) decode(s *shard, g *grain, from *storev1.Effects, state State) (changed bool) {
	if state != nil {
		s.residents.adoptState(g, state)
	}
	if len(from.GetGuards()) > 0 {
		e.marks, _ = record.DecodeMarks(from.GetGuards()) // encode has written the record
	}
	if l := from.GetListing(); l != nil {
		g.set(indexed)
		found := kind.Listing{Empty: l.GetEmpty(), Tracked: l.GetTracked()}
		found.Entries = append(e.indexEntries.found.Entries[:0], l.GetEntries()...)
		e.indexEntries = pendingIndexEntries{computed: true, changed: true, found: found}
	}
	if changes := from.GetCollections(); changes != nil {
		g.set(hasCollections)
		e.useEntries(s.collections.open(g))
		e.entries.Restore(changes)
	}
	for _, m := range from.GetMessages() {
		e.turn.Sent = append(e.turn.Sent, kind.DecodeMessage(m))
	}
	e.turn.Info, _ = callinfo.DecodeExtended(from.GetInfo()) // a slow handler or a task may have added metadata
	return from.GetChanged()
}

// adopt applies stored effects to their grain, for which the tables that tablesFor names must be loaded.
// The argument state is as in decode, and ran is the moment at which the handlers ran.
func (e *effects) adopt(s *shard, g *grain, from *storev1.Effects, state State, ran kind.Moment) {
	before := g.size()
	changed := e.decode(s, g, from, state)
	e.backdate(ran)
	e.apply(s, g, changed, before)
}

// tablesFor reports which tables of a grain must be loaded before it adopts stored effects, which may be nil.
func tablesFor(stored *storev1.Effects) (guards, inbox bool) {
	return len(stored.GetGuards()) > 0, len(stored.GetMessages()) > 0
}

// encodeState adds the new state to stored effects, if they change it. copied is the grain on which their
// handlers ran.
func encodeState(copied *grain, into *storev1.Effects) (err error) {
	if into.GetChanged() {
		into.State, err = copied.state.Append(make([]byte, 0, recordOverhead+copied.size()))
	}
	return err
}

// decodeState returns the state that stored effects give a grain, or nil if they do not change the state.
func decodeState(g *grain, from *storev1.Effects) (State, error) {
	if !from.GetChanged() {
		return nil, nil
	}
	state := g.kind.kind.New()
	if len(from.GetState()) == 0 {
		return state, nil
	}
	return state, record.DecodeState(state, from.GetState())
}
