package crashes

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

// retryAfter is the pause after the store has failed to read or to write the record.
const retryAfter = time.Second

// storedLedger is the JSON value of a shard's only record in record.TableCrashes. A shard without entries has no
// record. Earlier releases ignore it.
type storedLedger struct {
	Process string        `json:"process"`
	Entries []storedEntry `json:"entries"`
}

type storedEntry struct {
	Run

	Lost      int  `json:"lost,omitempty"`
	Marked    bool `json:"marked,omitempty"`
	Alone     bool `json:"alone,omitempty"`
	Convicted bool `json:"convicted,omitempty"`
}

// storedState says how the record relates to the entries.
type storedState struct {
	dirty    bool // the next commit writes the record
	inFlight bool // the commit in flight writes the record
	// hasMarks is set if the durable record has marks of this activation, and willHaveMarks if the record in
	// flight does.
	hasMarks, willHaveMarks bool
	freesSlot               bool // the record in flight ends the turn of the slot's holder
}

// change makes the next commit write the record.
func (l *Ledger) change() {
	l.stored.dirty = true
	l.shard.ForceCommit()
}

func (l *Ledger) load() {
	l.shard.Read(func(ctx context.Context) func() {
		var found storedLedger
		var damage error
		err := host.Scan(ctx, l.shard, []byte{record.TableCrashes}, []byte{record.TableCrashes + 1}, func(_, value []byte) bool {
			damage = json.Unmarshal(value, &found)
			return false
		})
		return func() {
			switch {
			case err != nil:
				l.shard.ReadFailed("cannot load the record of crashes; retrying", err)
				l.timer = l.after(retryAfter, l.load)
			case damage != nil:
				l.shard.Log().ErrorContext(ctx, "record of crashes ignored", slog.Any("shard", l.shard.ID()), slog.Any("err", damage), host.Damaged)
				l.install(storedLedger{})
				l.change()
			default:
				l.install(found)
			}
		}
	})
}

// install counts the marks of the previous owner as lost runs. It writes nothing, because the next owner
// would draw the same conclusions from the same record.
func (l *Ledger) install(found storedLedger) {
	l.loading = false
	l.timer = nil
	l.turns.notBefore = time.Now().Add(calmFor)
	logged := 0
	for _, one := range found.Entries {
		if l.entries[one.ID] != nil {
			continue
		}
		e := l.add(one.Run, one.Lost)
		lost := one.Marked && found.Process != l.node.Process
		if lost {
			e.lost++
		}
		switch {
		case one.Convicted, lost && (one.Alone || e.lost >= maxLost):
			l.convict(e)
		case lost && logged < loggedRuns:
			logged++
			l.log(e).Info("a handler was running when the shard's last owner was lost")
		}
	}
	l.schedule()
	l.shard.Wake()
}

// Encode adds the record to a commit, if it has changed.
func (l *Ledger) Encode(f *commit.Buffer) {
	if l.stored.dirty {
		f.Records = append(f.Records, l.encode())
	}
}

func (l *Ledger) encode() storage.Record {
	l.stored = storedState{inFlight: true, hasMarks: l.stored.hasMarks}
	l.stored.freesSlot = l.turns.holder != nil && !l.turns.holder.alone
	out := storedLedger{Process: l.node.Process}
	for _, e := range l.entries {
		if e.state == returned {
			l.remove(e)
			continue
		}
		if e.state == arming {
			e.enter(committing)
		}
		l.stored.willHaveMarks = l.stored.willHaveMarks || e.marked()
		out.Entries = append(out.Entries, storedEntry{
			Run: e.run, Lost: e.lost, Marked: e.marked(), Alone: e.alone, Convicted: e.state == convicted,
		})
	}
	key := []byte{record.TableCrashes}
	if len(out.Entries) == 0 {
		return storage.Record{Key: key, Delete: true}
	}
	slices.SortFunc(out.Entries, func(a, b storedEntry) int { return cmp.Compare(a.ID, b.ID) })
	value, _ := json.Marshal(out) // strings, numbers and flags cannot fail
	return storage.Record{Key: key, Value: value}
}

// Committed lets the runs begin whose marks are now durable.
func (l *Ledger) Committed() {
	if !l.stored.inFlight {
		return
	}
	l.stored.inFlight = false
	l.stored.hasMarks = l.stored.willHaveMarks
	for _, e := range l.entries {
		if e.state == committing {
			e.enter(armed)
			l.shard.Wake()
		}
	}
	if l.stored.freesSlot {
		l.leaveSlot()
		l.takeSlot()
	}
}

// Rollback handles a commit that was not written. Reads must work on a full disk, so only the suspects go on
// waiting for marks.
func (l *Ledger) Rollback() {
	if !l.stored.inFlight {
		return
	}
	l.stored.inFlight = false
	l.stored.dirty = l.stored.dirty || l.stored.hasMarks // a stale mark would count as a crash
	l.unmarkedUntil = time.Now().Add(retryAfter)
	l.turns.notBefore = l.unmarkedUntil
	for _, e := range l.entries {
		if e.state == committing {
			e.enter(idle)
			e.alone = false
			l.shard.Wake()
		}
	}
	if e := l.turns.holder; e != nil && !e.alone {
		l.leaveSlot()
	}
	l.schedule()
}
