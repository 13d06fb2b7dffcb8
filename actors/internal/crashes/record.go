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
	"github.com/quern-io/quern/internal/problem"
	"github.com/quern-io/quern/storage"
)

const (
	// retryAfter is the pause after the store has failed to read or to write the record. The pause without marks
	// doubles up to longestUnmarked, because a full disk also refuses the deletions that share a commit with marks.
	retryAfter      = time.Second
	longestUnmarked = time.Minute
	// maxInherited bounds the lost runs that pass from one activation to the next.
	maxInherited = 4 * maxArming
)

// storedLedger is the JSON value of a shard's only record in record.TableCrashes. Earlier releases ignore it.
type storedLedger struct {
	// Process is the shard's owner. It is empty if the owner has released the shard, at the time ReleasedAt.
	Process    string        `json:"process,omitempty"`
	ReleasedAt int64         `json:"released_at,omitempty"`
	Losses     losses        `json:"losses,omitzero"`
	Entries    []storedEntry `json:"entries,omitempty"`
}

type storedEntry struct {
	Run

	Lost      int  `json:"lost,omitempty"`
	Marked    bool `json:"marked,omitempty"`
	Alone     bool `json:"alone,omitempty"`
	Convicted bool `json:"convicted,omitempty"`
	Spared    bool `json:"spared,omitempty"`
}

// witness applies the loss of a process to an entry. A loss without the entry's run shows that something else ends
// processes, so the run is spared: only its next loss makes it a suspect. That happens once, or two guilty runs
// could spare each other forever.
func (one *storedEntry) witness() {
	if one.Marked {
		one.Lost++
	} else if !one.Spared && one.Lost <= suspectAt {
		one.Lost = min(one.Lost, suspectAt-1)
		one.Spared = true
	}
}

// storedState says how the record relates to the entries.
type storedState struct {
	dirty    bool // the next commit writes the record
	inFlight bool // the commit in flight writes the record
	// hasMarks is set if the durable record has marks of this activation, and willHaveMarks if the record in
	// flight does.
	hasMarks, willHaveMarks bool
	// signed is set if the durable record names this process, and willBeSigned if the record in flight does.
	signed, willBeSigned bool
	freesSlot            bool // the record in flight ends the turn of the slot's holder
	othersRan            bool // a marked run that is not polled has begun since the record was encoded
	arming               int  // the marks that the next commit adds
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
				l.install(storedLedger{Process: "unknown"})
			default:
				l.install(found)
			}
		}
	})
}

// install takes over from the previous owner.
func (l *Ledger) install(found storedLedger) {
	l.loading = false
	l.timer = nil
	l.succeed(found)
	l.turns.notBefore = time.Now().Add(l.losses.pace(calmFor, longestCalm))
	l.inherit(found)
	l.reportLoop()
	l.schedule()
	l.shard.Wake()
}

// inherit counts the marks of another process as lost runs. It takes those first, so that a record that is too
// long loses its older entries.
func (l *Ledger) inherit(found storedLedger) {
	all := slices.Concat(
		slices.DeleteFunc(slices.Clone(found.Entries), func(one storedEntry) bool { return !one.Marked }),
		slices.DeleteFunc(found.Entries, func(one storedEntry) bool { return one.Marked }))
	crashed := found.ReleasedAt == 0 && found.Process != l.node.Process
	logged, forgotten := 0, 0
	for _, one := range all {
		lost := one.Marked && crashed
		if crashed {
			one.witness()
		}
		guilty := one.Convicted || (lost && (one.Alone || one.Lost >= maxLost))
		if l.entries[one.ID] != nil || (one.Lost == 0 && !guilty) {
			continue
		}
		if len(l.entries) >= maxInherited && !guilty {
			forgotten++
			continue
		}
		e := l.add(one.Run, one.Lost)
		e.inherited = true
		e.spared = one.Spared
		if guilty {
			l.convict(e)
		} else if lost && logged < loggedRuns {
			logged++
			l.log(e).Info("a handler was running when the shard's last owner was lost")
		}
	}
	if forgotten > 0 {
		l.shard.Log().Warn("too many handlers were running during crashes to keep track of all", slog.Any("shard", l.shard.ID()),
			slog.Int("forgotten", forgotten), problem.Recent(Loop{}.Remedy()))
	}
}

// Encode adds the record to a commit, if it has changed.
func (l *Ledger) Encode(f *commit.Buffer) {
	if l.stored.dirty {
		f.Records = append(f.Records, l.encode())
	}
}

func (l *Ledger) encode() storage.Record {
	l.stored = storedState{inFlight: true, hasMarks: l.stored.hasMarks, signed: l.stored.signed}
	l.stored.willBeSigned = l.staying()
	l.stored.freesSlot = l.turns.holder != nil && !l.turns.holder.alone
	out := storedLedger{Losses: l.losses}
	if l.stored.willBeSigned {
		out.Process = l.node.Process
	} else {
		out.ReleasedAt = l.shard.Now()
	}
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
			Run: e.run, Lost: e.lost, Marked: e.marked(), Alone: e.alone, Convicted: e.state == convicted, Spared: e.spared,
		})
	}
	slices.SortFunc(out.Entries, func(a, b storedEntry) int { return cmp.Compare(a.ID, b.ID) })
	value, _ := json.Marshal(out) // strings, numbers and flags cannot fail
	return storage.Record{Key: []byte{record.TableCrashes}, Value: value}
}

// Committed lets the runs begin whose marks are now durable.
func (l *Ledger) Committed() {
	if !l.stored.inFlight {
		return
	}
	l.stored.inFlight = false
	l.stored.hasMarks = l.stored.willHaveMarks
	l.stored.signed = l.stored.willBeSigned
	l.awaitsName = l.awaitsName && !l.stored.signed
	l.unmarkedFor = 0
	for _, e := range l.entries {
		if e.state == committing {
			e.enter(armed)
		}
	}
	if l.stored.freesSlot {
		l.leaveSlot()
		l.takeSlot()
	}
	l.schedule()
	l.shard.Wake()
}

// Rollback handles a commit that was not written. Reads must work on a full disk, so only the suspects go on
// waiting for marks.
func (l *Ledger) Rollback() {
	if !l.stored.inFlight {
		return
	}
	l.stored.inFlight = false
	l.stored.dirty = l.stored.dirty || l.stored.hasMarks // a stale mark would count as a crash
	if l.unmarkedFor == 0 && l.cautious() {
		l.shard.Log().Warn("handlers run without crash marks until the store accepts writes", slog.Any("shard", l.shard.ID()))
	}
	l.unmarkedFor = min(max(2*l.unmarkedFor, retryAfter), longestUnmarked)
	l.unmarkedUntil = time.Now().Add(l.unmarkedFor)
	l.turns.notBefore = time.Now().Add(retryAfter)
	for _, e := range l.entries {
		if e.state == committing {
			l.shelve(e)
		}
	}
	l.shard.Wake()
	if e := l.turns.holder; e != nil && !e.alone {
		l.leaveSlot()
	}
	l.schedule()
}
