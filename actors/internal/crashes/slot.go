package crashes

import (
	"hash/fnv"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file lets the suspects of a node run one at a time, and ends the states that have lasted too long.

const (
	// calmFor is how long suspects wait after an activation. The inherited work runs first, so a crash that
	// it causes does not convict a suspect. They wait for up to longestCalm, so that neither do kills at a steady pace.
	calmFor     = time.Second
	longestCalm = 3 * time.Second
	// patience is about how long a suspect waits for the slow handlers of other suspects, in total.
	patience = 8 * time.Second
	// unusedFor is how long a mark waits for its run, whose caller may have gone.
	unusedFor = time.Second
	// rememberFor is how long an entry is kept, unless it is a convicted call.
	rememberFor = seriesGap
	// A ledger sweeps every sweepEvery, or every pollEvery while it has or wants the slot.
	sweepEvery = time.Second
	pollEvery  = 10 * time.Millisecond
)

// Node is what the ledgers of a process share. Set its exported fields before the first Start.
type Node struct {
	// Enabled makes the ledgers start. It needs a durable store.
	Enabled bool
	// Process identifies the process, and is not empty. The marks that a process finds of itself are not crashes.
	Process string

	taken   atomic.Bool  // a ledger has the slot
	waiting atomic.Int64 // the queued entries of all ledgers

	convicted sync.Map // maps the *entry of each convicted call to its Run
	loops     sync.Map // maps each *Ledger that is in a crash loop to its Loop
	cautions  sync.Map // maps each *Ledger that has been cautious to the time.Time at which that ends

	returned [1024]atomic.Bool // see hasReturned
}

// hasReturned returns the flag that is set once a marked run of a method has returned. Methods may share a flag,
// so that callers cannot fill the memory with names.
func (n *Node) hasReturned(method string) *atomic.Bool {
	h := fnv.New32a()
	_, _ = h.Write([]byte(method)) // never fails
	return &n.returned[h.Sum32()%uint32(len(n.returned))]
}

// turns is a ledger's use of the slot.
type turns struct {
	queue     []*entry  // Invariant: the entries in the state queued, oldest first.
	notBefore time.Time // no suspect runs before this time
	polling   bool      // the pending sweep is due within pollEvery
	// holder is the entry for which the ledger has the slot, or nil. It had waited since asked.
	holder *entry
	asked  time.Time
}

func (l *Ledger) enqueue(e *entry) {
	e.enter(queued)
	l.turns.queue = append(l.turns.queue, e)
	l.node.waiting.Add(1)
	l.takeSlot()
}

// dequeue does nothing unless the entry is queued. The caller changes the state.
func (l *Ledger) dequeue(e *entry) {
	if e.state == queued {
		l.turns.queue = slices.DeleteFunc(l.turns.queue, func(other *entry) bool { return other == e })
		l.node.waiting.Add(-1)
	}
}

// takeSlot arms the oldest queued suspect, if the slot is free.
func (l *Ledger) takeSlot() {
	t := &l.turns
	if len(t.queue) == 0 || time.Now().Before(t.notBefore) || !l.node.taken.CompareAndSwap(false, true) {
		return
	}
	e := t.queue[0]
	t.holder = e
	t.asked = e.since
	l.dequeue(e)
	e.enter(arming)
	e.alone = true
	l.change()
	l.log(e).Info("running a handler alone, because it was running when nodes were lost")
}

func (l *Ledger) leaveSlot() {
	if l.turns.holder != nil {
		l.turns.holder = nil
		l.node.taken.Store(false)
	}
}

// shareSlot takes the slot from a handler that does not return. It is called between handlers.
func (l *Ledger) shareSlot() {
	e := l.turns.holder
	if e == nil || !e.alone || e.running == 0 {
		return
	}
	if e.running > e.slow { // the shard has abandoned the handler, which remains the first suspect
		l.leaveSlot()
		return
	}
	others := time.Duration(l.node.waiting.Load())
	left := patience - e.since.Sub(l.turns.asked)
	took := time.Since(e.since)
	if (others > 0 && took >= left/(others+1)) || (e.isAttempt && took >= l.trialPeriod()) {
		e.alone = false
		l.change()
	}
}

// schedule arranges the next sweep, if one is needed.
func (l *Ledger) schedule() {
	polls := l.turns.holder != nil || len(l.turns.queue) > 0
	unsigned := l.inUse && !l.stored.signed
	switch {
	case polls && !l.turns.polling:
		if l.timer == nil || l.timer.Stop() {
			l.turns.polling = true
			l.timer = l.after(pollEvery, l.sweep)
		}
	case l.timer == nil && (len(l.entries) > 0 || l.stored.dirty || unsigned || l.loops()):
		l.timer = l.after(sweepEvery, l.sweep)
	}
}

func (l *Ledger) after(delay time.Duration, event func()) *time.Timer {
	return time.AfterFunc(delay, func() { l.shard.Post(event) })
}

func (l *Ledger) sweep() {
	l.timer = nil
	l.turns.polling = false
	if l.staying() {
		for _, e := range l.entries {
			l.expire(e)
		}
		l.shareSlot()
		l.takeSlot()
		l.sign()
		if l.stored.dirty {
			l.shard.ForceCommit()
		}
	}
	l.reportLoop()
	l.schedule()
}

func (l *Ledger) expire(e *entry) {
	age, unused := time.Since(e.since), unusedFor
	if e.awaited > 0 {
		unused = awaitedFor
	}
	switch {
	case e.state == armed && e.running == 0 && age >= unused:
		l.withdraw(e)
	case age >= rememberFor && (e.state == idle || e.state == armed || (e.state == convicted && e.run.Message)):
		l.remove(e)
		l.change()
	}
}
