package crashes

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/storage"
)

const (
	// handoverWithin is how soon an activation must follow a handover, so that its handlers need not wait until
	// the record names their process. A crash before that commit goes unnoticed, which this limit keeps from
	// happening again and again.
	handoverWithin = 3 * second
	// maxLosses and maxInherited bound what passes from one activation to the next.
	maxLosses    = 16
	maxInherited = 4 * maxNewMarks
	// maxRetractions is how often the evidence against others takes back a loss of one run. The run may be the cause after
	// all, by making a different fatal call in each try.
	maxRetractions = 3
	// loggedSuspects is the number of new suspects that an activation logs.
	loggedSuspects = 10
)

// storedLedger is the JSON value of a shard's only record in record.TableCrashes. Release 0.5.0 reads and writes
// the same record, without the fields Losses, LostWith, Retractions, RetryAt and Evidence.
type storedLedger struct {
	// Process is the shard's owner. It is empty if the owner has begun to leave, at the time ReleasedAt.
	Process    string        `json:"process,omitempty"`
	ReleasedAt int64         `json:"released_at,omitempty"`
	Losses     []loss        `json:"lost_owners,omitempty"`
	Entries    []storedEntry `json:"entries,omitempty"`
}

type loss struct {
	Process string `json:"process"`
	At      int64  `json:"at"` // when the loss was noticed
}

type storedEntry struct {
	Run

	Marked      bool   `json:"marked,omitempty"` // valid only in the record
	Lost        int    `json:"lost,omitempty"`
	LostWith    string `json:"lost_with,omitempty"` // the last process that Lost counts
	Retractions int    `json:"excuses,omitempty"`   // see maxRetractions
	RetryAt     int64  `json:"retry_at,omitempty"`
	Stopped     bool   `json:"convicted,omitempty"`
	Evidence    string `json:"evidence,omitempty"` // see Report.Evidence
}

// recordState says how the record relates to the ledger.
type recordState struct {
	loading bool
	awaited bool // no handler runs until the record has been loaded and names this process
	used    bool // the shard has run handlers; otherwise it needs no record

	dirty    bool // the next commit writes the record
	inFlight bool // the commit in flight writes the record
	newMarks int  // the marks that the next commit adds
	// claimed is set if the durable record names this process, and claiming if the record in flight does.
	claimed, claiming bool

	failures    int // the consecutive commits that have not written the record
	pausedUntil int64
}

// Start loads the record, because the shard begins to serve.
func (l *Ledger) Start() {
	if !l.node.Enabled {
		return
	}
	l.entries = make(map[uint64]*entry)
	l.grains = make(map[kind.Address]int)
	l.record = recordState{loading: true, awaited: true}
	l.load()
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
				time.AfterFunc(time.Second, func() { l.shard.Post(l.load) })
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
	now := l.shard.Now()
	handedOver := found.ReleasedAt != 0 && now-found.ReleasedAt < handoverWithin
	l.record.loading = false
	l.record.used = found.Process != "" || found.ReleasedAt != 0
	l.record.claimed = found.Process == l.node.Process
	l.record.awaited = !l.record.claimed && !handedOver
	l.tookOver = found.Process != "" && !l.record.claimed
	l.losses = found.Losses
	if l.tookOver {
		l.losses = append(l.losses[max(0, len(l.losses)+1-maxLosses):], loss{found.Process, now})
	}
	logged := 0
	for _, one := range found.Entries {
		if one.Stopped && one.Evidence == "" { // release 0.5.0 has guessed
			one.Stopped = false
			one.Lost = 1
		}
		lost := one.Marked && l.tookOver
		if lost {
			one.Lost++
			one.LostWith = found.Process
			one.RetryAt = now + delayAfter(one.Lost)
		}
		if lost && one.Lost >= suspectAt && logged < loggedSuspects {
			logged++
			one.log(l.shard.Log()).Warn("delaying a handler that was running when processes were lost", slog.Int("lost", one.Lost))
		}
		if lost || one.Stopped || (one.Lost >= suspectAt && len(l.entries) < maxInherited) {
			l.add(one)
		}
	}
	for _, r := range l.node.takeReports(l.shard.ID()) {
		l.apply(r)
	}
	if !l.staying() {
		l.Leave()
	}
	l.Sweep()
}

// delayAfter returns the delay of a run that has been lost so many times. It is random, so that the runs
// that were lost together are tried apart.
func delayAfter(lost int) int64 {
	if lost < suspectAt {
		return 0
	}
	least := backoff.Delay(2*(lost-suspectAt), int64(2*second), hour/2)
	return least + rand.Int64N(least)
}

// Apply draws the conclusions from a report. It may be repeated.
func (l *Ledger) Apply(r Report) error {
	if l.record.loading {
		return failure.New(failure.Overloaded, "the shard is loading its record of crashes")
	}
	if l.entries != nil {
		l.apply(r)
	}
	return nil
}

func (l *Ledger) apply(r Report) {
	for _, e := range l.entries {
		if e.LostWith != r.Process || (r.Evidence != "" && e.Retractions >= maxRetractions) {
			continue
		}
		if r.Evidence != "" {
			e.Retractions++
		}
		e.Lost--
		e.LostWith = ""
		e.RetryAt = 0
		l.change()
	}
	if r.Evidence == "" {
		before := len(l.losses)
		l.losses = slices.DeleteFunc(l.losses, func(one loss) bool { return one.Process == r.Process })
		if len(l.losses) < before {
			l.change()
		}
		return
	}
	if r.Run == (Run{}) {
		return
	}
	if e := l.entries[r.Run.ID]; e != nil {
		l.remove(e)
	}
	l.add(storedEntry{Run: r.Run, Stopped: true, Evidence: r.Evidence})
	l.change()
}

// staying reports whether the shard is not being handed over, and the node has not been told to stop.
func (l *Ledger) staying() bool {
	return l.shard.Serving() && !l.shard.Stopping() && !l.node.leaving.Load()
}

// mayWrite reports whether runs may wait for a write of the record.
func (l *Ledger) mayWrite() bool { return !l.shard.Stopping() && l.shard.Now() >= l.record.pausedUntil }

// AwaitsRecord reports whether all runs must wait for [Shard.Wake], because a crash would go unnoticed.
func (l *Ledger) AwaitsRecord() bool {
	if l.record.loading {
		return true
	}
	if !l.record.awaited || !l.mayWrite() || !l.staying() {
		return false
	}
	l.record.used = true
	l.claim()
	return true
}

// AwaitsClaim is like AwaitsRecord, but also returns true after a handover, until the record names this process.
func (l *Ledger) AwaitsClaim() bool { return l.AwaitsRecord() || (l.record.used && !l.record.claimed) }

// claim makes the record name this process, unless it does, or need not.
func (l *Ledger) claim() {
	if l.record.used && !l.record.claimed && !l.record.claiming {
		l.change()
	}
}

// Leave removes the name of this process from the record, so that its end counts against no run. If the shard goes on
// serving after a canceled handover, the name returns within a second.
func (l *Ledger) Leave() {
	if l.record.claimed || l.record.claiming {
		l.record.pausedUntil = 0
		l.change()
	}
	l.shard.Wake()
}

// Reset ends the activation. If the record still names this process, the next owner must learn that it has not crashed.
func (l *Ledger) Reset() {
	l.node.statuses.Delete(l)
	if l.record.claimed || l.record.claiming {
		l.node.addReport(Report{Shard: l.shard.ID(), Process: l.node.Process, due: time.Now().Add(survivedAfter)})
	}
}

// change makes the next commit write the record.
func (l *Ledger) change() {
	l.record.dirty = true
	l.sweepBy(l.shard.Now() + second)
	if l.shard.Now() >= l.record.pausedUntil {
		l.shard.ForceCommit()
	}
}

// Encode adds the record to a commit, if it has changed.
func (l *Ledger) Encode(f *commit.Buffer) {
	if !l.record.dirty || l.shard.Now() < l.record.pausedUntil {
		return
	}
	l.record.dirty = false
	l.record.inFlight = true
	l.record.newMarks = 0
	l.record.claiming = l.staying()
	out := storedLedger{Losses: l.losses}
	if l.record.claiming {
		out.Process = l.node.Process
	} else {
		out.ReleasedAt = l.shard.Now()
	}
	for _, e := range l.entries {
		if e.state == returned {
			l.remove(e)
			continue
		}
		if e.state == requested {
			e.enter(committing)
		}
		e.Marked = e.state != unmarked
		out.Entries = append(out.Entries, e.storedEntry)
	}
	slices.SortFunc(out.Entries, func(a, b storedEntry) int { return cmp.Compare(a.ID, b.ID) })
	value, _ := json.Marshal(out) // strings, numbers and flags cannot fail
	f.Records = append(f.Records, storage.Record{Key: []byte{record.TableCrashes}, Value: value})
	l.publish()
}

// Committed lets the runs begin whose marks are now durable.
func (l *Ledger) Committed() {
	if !l.record.inFlight {
		return
	}
	l.record.claimed = l.record.claiming
	l.record.awaited = l.record.awaited && !l.record.claimed
	l.record.failures = 0
	l.endCommit(durable)
}

// Rollback handles a commit that was not written. That can happen to any joint. If it happens again, the disk may be
// full. The record then stays out of the commits for a while, so that reads and deletions work.
func (l *Ledger) Rollback() {
	if !l.record.inFlight {
		return
	}
	l.record.dirty = true
	l.record.failures++
	if l.record.failures > 1 {
		l.record.pausedUntil = l.shard.Now() + backoff.Delay(l.record.failures-2, int64(second), 64*second)
	} else {
		l.shard.Post(l.change)
	}
	l.endCommit(unmarked)
}

func (l *Ledger) endCommit(marks markState) {
	l.record.inFlight = false
	l.record.claiming = false
	for _, e := range l.entries {
		if e.state == committing {
			e.enter(marks)
		}
	}
	l.sweepBy(l.shard.Now() + second)
	l.shard.Wake()
}
