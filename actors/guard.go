package actors

import (
	"cmp"
	"slices"
	"time"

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
// queue. A retry gets the first result, even if the guard's token has become stale in the meantime.
const (
	// guardLimit is the number of locks that a grain remembers. When the table is full, a new lock
	// replaces the least recently used one. If even the least recently used lock was used within
	// the period guardKept, the operation fails with OVERLOADED instead.
	guardLimit = record.MaxMarks
	guardKept  = int64(7 * 24 * time.Hour / time.Millisecond)
	// guardStep is the granularity of a mark's last-use time, so that most writes with the same
	// token do not rewrite the guard record.
	guardStep = int64(time.Hour / time.Millisecond)
)

// guards is the part that checks fencing tokens. The tokens themselves are in the guardTable
// of each grain, and are committed and rolled back with that grain.
type guards struct{ part }

// guardTable holds the highest fencing tokens that one grain has seen.
type guardTable struct {
	// The slice marks is replaced on each change and never modified in place, because a turn's
	// change may be undone.
	marks   []record.Mark
	changed bool // the slice marks has changed since the last commit started
}

// guards returns the grain's guard table, or nil if the table has not been loaded.
func (g *grain) guards() *guardTable {
	if g.extra == nil {
		return nil
	}
	return g.extra.guards
}

// find returns the index of a lock's mark, or -1 if there is none.
func (t *guardTable) find(lock string) int {
	return slices.IndexFunc(t.marks, func(m record.Mark) bool { return m.Lock == lock })
}

// oldest returns the index of the least recently used mark.
func (t *guardTable) oldest() (index int) {
	for i := range t.marks {
		if t.marks[i].Used < t.marks[index].Used {
			index = i
		}
	}
	return index
}

// check rejects a token that is lower than its lock's highest token. It also rejects a new
// lock if the table is full.
func (gs *guards) check(t *guardTable, guard *handles.Guard) error {
	s := gs.shard
	if i := t.find(guard.Lock); i >= 0 {
		if guard.Token < t.marks[i].Token {
			return failure.New(failure.FencedToken, "stale fencing token for lock %q: the key was written with token %d, got %d", guard.Lock, t.marks[i].Token, guard.Token)
		}
		return nil
	}
	if len(t.marks) < guardLimit || s.now()-t.marks[t.oldest()].Used >= guardKept {
		return nil
	}
	s.counts.overloaded.Add(1)
	return errGuardsFull
}

// with returns the marks of a table after an accepted guard, or nil if they are unchanged.
func (gs *guards) with(t *guardTable, guard *handles.Guard) []record.Mark {
	i := t.find(guard.Lock)
	mark := record.Mark{Lock: guard.Lock, Token: guard.Token, Used: gs.shard.now() / guardStep * guardStep}
	if i >= 0 && t.marks[i] == mark {
		return nil
	}
	marks := append(make([]record.Mark, 0, len(t.marks)+1), t.marks...)
	switch {
	case i >= 0:
		marks[i] = mark
	case len(marks) < guardLimit:
		marks = append(marks, mark)
	default:
		marks[t.oldest()] = mark
	}
	return marks
}

// guardOverhead estimates the size of a mark's record without its lock's key.
const guardOverhead = 24

// set replaces the marks of a grain.
func (gs *guards) set(g *grain, marks []record.Mark) {
	t := g.guards()
	gs.shard.residents.charge(len(marks) - len(t.marks))
	t.marks, t.changed = marks, true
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
	marks := slices.Clone(g.guards().marks)
	for _, m := range imported {
		mark := record.Mark{Lock: m.GetLock(), Token: m.GetToken(), Used: min(m.GetUsedAtMs(), s.now()/guardStep*guardStep)}
		i := g.guards().find(mark.Lock)
		switch {
		case mark.Lock == "" || mark.Token == 0 || mark.Used < 0:
		case i < 0:
			marks = append(marks, mark)
		case marks[i].Token < mark.Token:
			marks[i] = mark
		}
	}
	slices.SortStableFunc(marks, func(a, b record.Mark) int { return cmp.Compare(b.Used, a.Used) })
	marks = marks[:min(len(marks), guardLimit)]
	if slices.Equal(marks, g.guards().marks) {
		return
	}
	gs.set(g, marks)
	s.gate.markDirty(g)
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
