package crashes

import (
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// All times in a ledger are milliseconds of the shard's clock.
const (
	second = 1000
	minute = 60 * second
	hour   = 60 * minute

	// suspectAt is the number of losses from which a run is delayed.
	suspectAt = 2
	// A call waits in the shard for a delay of up to longestWait. Otherwise it fails, and says when to retry.
	longestWait = 4 * second
	// keptFor is how long an entry is kept if its run does not come back after the delay.
	keptFor = 10 * minute
	// maxNewMarks limits the marks that one commit adds. Further runs wait for the next commit.
	maxNewMarks = 1024
)

// Decision says what the shard must do with a run. If neither Wait nor Err is set, the handler may run.
type Decision struct {
	// Wait means that the shard asks again after [Shard.Wake].
	Wait bool
	// Err is HANDLER_FAILED for a stopped run, and OVERLOADED with the remaining delay for a suspect.
	Err     *failure.Error
	Stopped bool
	Lost    int // the number of processes that were lost during the run
}

type markState uint8

const (
	unmarked   markState = iota
	requested            // the next commit stores the mark
	committing           // the commit in flight stores the mark
	durable
	returned // the mark is durable, and the next commit removes the entry
)

// entry is what a Ledger knows of one run. Equal calls share an entry.
type entry struct {
	storedEntry

	ledger  *Ledger
	state   markState
	since   int64 // when the state was entered
	running int   // the handlers that have not returned
	clearAt int64 // when the shared mark of reminders ends, or 0; see reminders.go
}

// restricted reports whether the run is stopped or is a suspect.
func (e *entry) restricted() bool { return e.Stopped || e.Lost >= suspectAt }

func (e *entry) enter(s markState) {
	e.state = s
	e.since = e.ledger.shard.Now()
}

// Shard is what a Ledger needs of its shard.
type Shard interface {
	host.Shard

	// Wake makes the waiting runs ask again, after the current turn.
	Wake()
}

// Ledger holds the losses, the marks, the suspects and the stopped runs of one activation. Its methods must be
// called in a turn. A Ledger that has not been started lets everything run.
type Ledger struct {
	shard Shard
	node  *Node

	entries map[uint64]*entry
	// Invariant: grains counts the entries of each grain.
	grains  map[kind.Address]int
	current *entry // the entry of the handler that runs in this turn, or nil

	losses      []loss // of the last hour, oldest first
	tookOver    bool   // the last of them directly preceded this activation
	backlogEnds int64  // see inBacklog

	record  recordState
	sweepAt atomic.Int64
	// These flags answer SuspectsRequests. Both are false until the record has been loaded.
	trustsNew, trustsResent atomic.Bool
}

// Init prepares the ledger of a new activation.
func (l *Ledger) Init(s Shard, n *Node) {
	l.shard = s
	l.node = n
}

// Active reports whether the ledger may want to hold up, refuse or trace a run.
func (l *Ledger) Active() bool { return l.record.awaited || len(l.losses) > 0 || len(l.entries) > 0 }

// Wary is like Active, but ignores a single loss, which is more often due to the machine than to a handler.
func (l *Ledger) Wary() bool { return l.record.awaited || len(l.losses) > 1 || len(l.entries) > 0 }

// Watches reports whether all calls of a grain must be admitted, and not only the resent ones.
func (l *Ledger) Watches(grain kind.Address) bool { return l.record.awaited || l.grains[grain] > 0 }

// admit decides about a run. The argument again says whether Quern is repeating the run, and lost is the number
// of losses that its message has recorded.
func (l *Ledger) admit(r Run, again bool, lost int) Decision {
	l.current = nil
	if l.AwaitsRecord() {
		return Decision{Wait: true}
	}
	e := l.entries[r.ID]
	if e == nil {
		needsMark := lost > 0 || (again && len(l.losses) > 0)
		if !needsMark || l.entries == nil || !l.mayWrite() {
			return Decision{}
		}
		if l.record.newMarks >= maxNewMarks {
			return Decision{Wait: true}
		}
		if l.tookOver {
			lost = max(lost, 1)
		}
		e = l.add(storedEntry{Run: r, Lost: lost})
	}
	delay := e.RetryAt - l.shard.Now()
	switch {
	case e.Stopped:
		return Decision{Err: e.refusal(), Stopped: true, Lost: e.Lost}
	case e.state >= durable, e.Lost < suspectAt && !l.mayWrite():
		e.enter(durable)
		e.running++
		l.current = e
		return Decision{}
	case !l.mayWrite():
		return e.postpone(max(delay, second))
	case delay > longestWait, delay > 0 && r.Message:
		return e.postpone(delay)
	case delay > 0:
		l.sweepBy(e.RetryAt)
	case e.state == unmarked:
		e.enter(requested)
		l.record.newMarks++
		l.change()
	}
	return Decision{Wait: true}
}

func (e *entry) postpone(delay int64) Decision {
	err := failure.New(failure.Overloaded, "%s on %q was running when %d processes were lost, %s", e.Method, e.Key, e.Lost, delayedText)
	return Decision{Err: err.After(time.Duration(delay) * time.Millisecond), Lost: e.Lost}
}

// End follows the turn of a run that was admitted.
func (l *Ledger) End() {
	mark := RunMark{l.current}
	l.current = nil
	mark.End()
}

// Retry replaces End if the handler has not run after all, and will be admitted again.
func (l *Ledger) Retry() {
	if l.current != nil {
		l.current.running--
		l.current = nil
	}
}

// Abandon replaces End for a handler that does not return. It keeps its mark, because it can still exhaust
// the memory.
func (l *Ledger) Abandon() { l.current = nil }

// RunMark is the mark of a handler that continues outside the shard. The zero value is no mark.
type RunMark struct{ entry *entry }

// Extend keeps the mark of the current turn, if there is one, until [RunMark.End].
func (l *Ledger) Extend() RunMark {
	if l.current != nil {
		l.current.running++
	}
	return RunMark{l.current}
}

// Resume gives the mark to the current turn, which adopts the handler's changes. [Ledger.End] must follow.
func (l *Ledger) Resume(m *RunMark) {
	l.current = m.entry
	l.Extend()
}

// Abandon is like [Ledger.Abandon].
func (m *RunMark) Abandon() { m.entry = nil }

// End clears the run, because its handler has returned. It may be called more than once.
func (m *RunMark) End() {
	e := m.entry
	if e == nil {
		return
	}
	m.entry = nil
	e.running--
	if e.running == 0 && e.state == durable {
		e.enter(returned)
		e.ledger.change()
	}
}

// Release lets the stopped and the delayed calls of a grain run again. It fails if there are none.
func (l *Ledger) Release(grain kind.Address) error {
	found := false
	for _, e := range l.entries {
		if !e.Message && e.Grain() == grain && e.restricted() {
			e.release()
			found = true
		}
	}
	if !found {
		return failure.New(failure.InvalidField, "no call of %s/%s is refused or delayed because of crashes", grain.Kind, grain.Key)
	}
	return nil
}

// release keeps the entry, so that the next try gets a mark. A suspect also keeps its losses.
func (e *entry) release() {
	if e.Stopped {
		e.Lost = 1
	}
	e.Stopped = false
	e.Evidence = ""
	e.RetryAt = e.ledger.shard.Now()
	e.ledger.change()
}

func (l *Ledger) add(stored storedEntry) *entry {
	e := &entry{storedEntry: stored, ledger: l, since: l.shard.Now()}
	l.entries[e.ID] = e
	l.grains[e.Grain()]++
	return e
}

func (l *Ledger) remove(e *entry) {
	e.enter(unmarked)
	delete(l.entries, e.ID)
	l.grains[e.Grain()]--
	if l.grains[e.Grain()] == 0 {
		delete(l.grains, e.Grain())
	}
}

// SweepAt returns when [Ledger.Sweep] is due, or 0. Any goroutine may call it.
func (l *Ledger) SweepAt() int64 { return l.sweepAt.Load() }

func (l *Ledger) sweepBy(at int64) { l.sweepAt.Store(host.Earlier(l.sweepAt.Load(), at)) }

// Sweep ends delays, forgets old losses and entries, and repeats a failed write of the record.
func (l *Ledger) Sweep() {
	now := l.shard.Now()
	l.sweepAt.Store(0)
	for len(l.losses) > 0 && now-l.losses[0].At >= hour {
		l.losses = l.losses[1:]
	}
	if l.staying() && l.mayWrite() {
		for _, e := range l.entries {
			l.expire(e, now)
		}
		l.claim()
		if l.record.dirty {
			l.shard.ForceCommit()
		}
	}
	if len(l.entries) > 0 || l.record.dirty || (l.record.used && !l.record.claimed) {
		l.sweepBy(now + second)
	} else if len(l.losses) > 0 {
		l.sweepBy(now + minute)
	}
	l.publish()
	l.shard.Wake()
}

func (l *Ledger) expire(e *entry, now int64) {
	switch age := now - max(e.since, e.RetryAt); {
	case e.Stopped && !e.Message:
	case e.clearAt != 0:
		if now >= e.clearAt {
			l.remove(e)
			l.change()
		}
	case e.state == durable && e.running == 0 && age >= second: // its caller has gone
		e.enter(unmarked)
		if e.Lost < suspectAt {
			l.remove(e)
		}
		l.change()
	case e.state == unmarked && age >= keptFor, age >= hour:
		l.remove(e)
		l.change()
	}
}
