package actors

import (
	"errors"
	"slices"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Guards. A grain that is written under a lock stores the lock's highest fencing token in the same
// commit as its state, and rejects lower tokens. The tokens are loaded by the first operation that
// has a guard, so operations without a guard do not pay for loading the tokens.
//
// A guard is checked in the operation's turn, and recorded only if the handler succeeds. An
// operation that waits for a lock records its guard when the wait starts, and the guard is checked
// again when the operation resumes. If the second check fails, the operation leaves the lock's
// queue. Package record has the rules for the tokens, and guard_repeat.go has the rules for repeats.
//
// A read with a guard is never refused for its token, but records it, so that no earlier holder can change what the
// reader has seen. It does so before its handler runs, because a refusal reveals the state too. Its reply then waits at the
// gate until the token is durable. In a transaction, the token is one of the effects, like the token of a write.

// guards is the part that checks fencing tokens. The tokens themselves are in the guardTable
// of each grain, and are committed and rolled back with that grain.
type guards struct{ part }

// guardTable holds the highest fencing tokens that one grain has seen.
type guardTable struct {
	// The slice marks is replaced on each change and never modified in place, because a turn's
	// change may be undone.
	marks   []record.GuardMark
	changed bool // the slice marks has changed since the last commit started
}

// guards returns the grain's guard table, or nil if the table has not been loaded.
func (g *grain) guards() *guardTable {
	if g.extra == nil {
		return nil
	}
	return g.extra.guards
}

// check is record.CheckFencing, and also counts an overload.
func (gs *guards) check(marks []record.GuardMark, guard *handles.Guard) error {
	err := record.CheckFencing(marks, guard, gs.shard.now())
	if errors.Is(err, failure.Overloaded) {
		gs.shard.counts.overloaded.Add(1)
	}
	return err
}

// noteRead records the token of a read that is about to have its turn. It returns false if it has queued or refused
// the call instead. The grain's guards must be loaded.
func (gs *guards) noteRead(g *grain, c *call) bool {
	s := gs.shard
	marks, err := record.WithReadMark(g.guards().marks, c.readGuard, s.now(), s.rt.useNewForms)
	switch {
	case (marks == nil && err == nil) || !s.admission.decide(&admissionRequest{at: atToken}).admitted():
	case err != nil:
		s.refuse(c, err)
		return false
	case g.is(held): // the effects of a hold replace all marks
		s.holds.await(g, c)
		return false
	case g.is(busy) && mustPrecede(g.extra.slow, c.readGuard):
		c.noteWait()
		s.waits.awaitSlow(g, c)
		return false
	default:
		gs.set(g, marks)
	}
	return true
}

// mustPrecede reports whether a run must end before a read may record its token. The steps of a transaction have
// already copied the marks. A slow handler under an earlier token would be fenced after it has affected the outside world.
func mustPrecede(r *slowCall, read *handles.Guard) bool {
	_, prepares := r.handler.(*offShard)
	own := r.call.guard
	return prepares || (own != nil && own.Lock == read.Lock && own.Token < read.Token)
}

// guardOverhead estimates the size of a mark's record without its lock's key.
const guardOverhead = 24

// set replaces the marks of a grain.
func (gs *guards) set(g *grain, marks []record.GuardMark) {
	t := g.guards()
	gs.shard.residents.charge(len(marks) - len(t.marks))
	t.marks = marks
	t.changed = true
	gs.shard.gate.markDirtyExceptState(g)
	for _, m := range marks {
		gs.shard.gate.charge(guardOverhead + len(m.Lock))
	}
}

// encode appends the record of a grain's guards to the commit.
func (*guards) encode(f *commit.Buffer, g *grain, t *guardTable) {
	if !t.changed {
		return
	}
	start := len(f.Arena)
	f.Arena = record.AppendGuardKey(f.Arena, g.kind.kind.Name(), g.key)
	middle := len(f.Arena)
	f.Arena = record.AppendMarks(f.Arena, t.marks)
	f.Add(start, middle, middle == len(f.Arena))
	t.changed = false
}

// importMarks merges imported marks into a grain's table, keeping the highest token of each lock.
func (gs *guards) importMarks(g *grain, imported []*storev1.GuardMark) {
	s := gs.shard
	if len(imported) == 0 {
		return
	}
	marks := record.MergeMarks(g.guards().marks, imported, s.now())
	if slices.Equal(marks, g.guards().marks) {
		return
	}
	gs.set(g, marks)
}

func (gs *guards) install(g *grain, stored []byte) error {
	x := g.extras()
	x.loadGuards = false
	if x.guards != nil {
		return nil
	}
	marks, err := record.DecodeMarks(stored)
	if err != nil {
		return undecodable(g, err)
	}
	x.guards = &guardTable{marks: marks}
	gs.shard.residents.charge(len(marks))
	return nil
}
