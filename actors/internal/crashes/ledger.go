package crashes

import (
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

const (
	// suspectAt is the number of lost runs from which a handler runs alone.
	suspectAt = 2
	// maxLost is the number of lost runs that convicts a handler which never ran alone.
	maxLost = 10
	// backlogFor is how long inherited messages are marked, from the first of them. The message that has
	// caused a crash is near the front of the backlog, and marks limit a grain to one message per commit.
	backlogFor = 10 * time.Second
	// maxArming is the number of new marks in one commit. Further runs wait for the next commit.
	maxArming = 1024
	// maxYields is the number of commits for which a polled read waits, beyond the one that stores its mark.
	maxYields = 3
)

// Run describes a handler that is about to run.
type Run struct {
	// ID is the same for all tries of a call or a message; see [Identify].
	ID     uint64 `json:"id,string"`
	Kind   string `json:"kind"`
	Key    string `json:"key"`
	Method string `json:"method"`
	// Message is false for a call.
	Message bool  `json:"message,omitempty"`
	Doubt   Doubt `json:"-"`
	// Polled is set for a read on behalf of watchers or followers; see [Ledger.yields].
	Polled bool `json:"-"`
}

// Doubt is what the shard knows against a run, apart from the ledger.
type Doubt uint8

const (
	// Trusted means that the run needs no mark.
	Trusted Doubt = iota
	// Unproven means that the run needs a mark.
	Unproven
	// LostOnce means that the run may have been lost once.
	LostOnce
	// Suspected means that the run has been lost twice, or has been convicted and then released.
	Suspected
)

func (r *Run) grain() kind.Address { return kind.Address{Kind: r.Kind, Key: r.Key} }

// Verdict says what the shard must do with a Run.
type Verdict uint8

const (
	// Proceed means that the handler runs now. The shard then calls [Ledger.End].
	Proceed Verdict = iota
	// Wait means that the shard asks again after [Shard.Wake].
	Wait
	// Refuse means that the handler has crashed a node, and must not run.
	Refuse
)

type state uint8

const (
	idle       state = iota // no run is expected
	queued                  // a run waits for the slot
	arming                  // the next commit stores the mark
	committing              // the commit in flight stores the mark
	armed                   // the mark is durable
	returned                // the next commit removes the mark
	convicted
)

// entry is what a Ledger knows of one call or message. Equal calls share an entry.
type entry struct {
	run    Run
	ledger *Ledger
	lost   int // the number of earlier runs that may have been lost
	state  state
	since  time.Time // when the state was entered
	alone  bool      // no other suspect runs while the entry is marked
	// inherited is set if the entry comes from the record. Any other entry can be derived from its run again.
	inherited bool
	spared    bool // see storedEntry.witness
	isAttempt bool // the run is an attempt of a task
	yielded   int  // see Ledger.yields
	// awaited counts the transactions that have asked for the mark and not run yet; see [Ledger.Arm]. It is an
	// estimate, because they may give up.
	awaited int
	// running counts the handlers that have not returned, and slow those of them that run outside the shard.
	running, slow int
}

func (e *entry) enter(s state) {
	e.state = s
	e.since = time.Now()
}

func (e *entry) marked() bool { return e.state >= arming && e.state <= armed }

// Shard is what a Ledger needs of its shard.
type Shard interface {
	host.Shard

	// Wake makes the waiting runs ask again, after the current turn.
	Wake()
}

// Ledger holds the marks, the suspects and the convictions of one activation. Its methods must be called
// in a turn. A Ledger that has not been started lets everything run.
type Ledger struct {
	shard   Shard
	node    *Node
	loading bool

	entries map[uint64]*entry
	// Invariant: grains counts the entries of each grain.
	grains  map[kind.Address]int
	current *entry // the entry of the handler that runs in this turn, or nil

	losses      losses
	inUse       bool      // the shard has run handlers, so the record must name this process
	awaitsName  bool      // no handler runs until it does
	activated   int64     // when the shard began to serve, by its clock; 0 unless the ledger was started
	backlogOpen bool      // inherited messages are marked
	backlogEnds time.Time // zero until the first inherited message
	// unmarkedUntil lets all but the suspects run without marks after the store has refused the record.
	// unmarkedFor is the length of that pause, or 0 if the store has accepted the last record.
	unmarkedUntil time.Time
	unmarkedFor   time.Duration

	stored storedState
	turns  turns
	timer  *time.Timer // runs sweep; nil if no sweep is pending
}

// Init prepares the ledger of a new activation.
func (l *Ledger) Init(s Shard, n *Node) {
	l.shard = s
	l.node = n
}

// Start loads the record, because the shard begins to serve.
func (l *Ledger) Start(now int64) {
	if !l.node.Enabled {
		return
	}
	l.activated = now
	l.entries = make(map[uint64]*entry)
	l.grains = make(map[kind.Address]int)
	l.loading = true
	l.backlogOpen = true
	l.load()
}

// Reset gives up the slot, because the activation ends.
func (l *Ledger) Reset() {
	if l.timer != nil {
		l.timer.Stop()
	}
	l.leaveSlot()
	l.node.loops.Delete(l)
	l.node.cautions.Delete(l)
	for _, e := range l.entries {
		l.remove(e)
	}
}

// Watches reports whether Begin must be called for all handlers of a grain. If not, Begin is needed only
// for a run that may have been lost before. The result can change to true only through such a run.
func (l *Ledger) Watches(grain kind.Address) bool {
	return l.loading || l.awaitsName || l.cautious() || l.grains[grain] > 0
}

// mayMark reports whether a run that is no suspect waits for the record.
func (l *Ledger) mayMark() bool { return !l.shard.Stopping() && !time.Now().Before(l.unmarkedUntil) }

// inherits reports whether a message that was due before the activation counts as lost once.
func (l *Ledger) inherits() bool {
	if !l.backlogOpen {
		return false
	}
	if l.backlogEnds.IsZero() {
		l.backlogEnds = time.Now().Add(backlogFor)
	}
	l.backlogOpen = time.Now().Before(l.backlogEnds)
	return true
}

// Begin decides whether a handler may run now. If the node is stopping, no Wake follows the result Wait.
func (l *Ledger) Begin(r Run) Verdict {
	l.current = nil
	e, verdict := l.find(r)
	if e == nil {
		return verdict
	}
	switch e.state {
	case convicted:
		if r.Message { // the shard parks the message, which is all the evidence that is needed from now on
			l.remove(e)
			l.change()
		}
		return Refuse
	case armed, returned:
		if r.Polled && l.yields(e) {
			return Wait
		}
		l.stored.othersRan = l.stored.othersRan || !r.Polled
		l.begin(e)
		return Proceed
	case idle:
		if e.inherited && !e.spared && !r.Message && r.Doubt == Trusted { // it may have come unannounced before, too
			e.lost = max(e.lost, suspectAt)
		}
		return l.request(e)
	default:
		return Wait
	}
}

// find returns the entry of a run, which may be new. If it returns nil, the verdict does not depend on an entry.
func (l *Ledger) find(r Run) (*entry, Verdict) {
	if l.loading {
		return nil, Wait
	}
	if l.awaitsName && l.mayMark() {
		l.inUse = true
		l.sign()
		return nil, Wait
	}
	if e := l.entries[r.ID]; e != nil {
		return e, Wait
	}
	doubt := l.doubtAbout(r)
	if doubt == Trusted {
		return nil, Proceed
	}
	if l.stored.arming >= maxArming {
		return nil, Wait
	}
	return l.add(r, int(doubt-Unproven)), Wait
}

// begin starts a run whose mark is durable.
func (l *Ledger) begin(e *entry) {
	e.enter(armed)
	e.yielded = 0
	e.awaited = max(e.awaited-1, 0)
	e.running++
	l.current = e
}

// yields reports whether a polled read must wait for one more commit, although its mark is durable. Such a read
// directly follows the write that has caused it. If it crashed before that write's commit, the writer would be
// blamed too, and the read would prove harmless on the old state.
func (l *Ledger) yields(e *entry) bool {
	if !l.stored.othersRan || e.running > 0 || e.yielded == maxYields || !l.mayMark() {
		return false
	}
	e.yielded++
	e.enter(arming)
	l.change()
	return true
}

// doubtAbout returns the doubt about a run that has no entry.
func (l *Ledger) doubtAbout(r Run) Doubt {
	if l.entries == nil {
		return Trusted
	}
	doubt := r.Doubt
	if !r.Message && l.cautious() {
		doubt = max(doubt, Unproven)
	}
	if doubt == Unproven && !l.node.hasReturned(r.Method).Load() {
		return LostOnce
	}
	return doubt
}

// request asks for the mark of an idle entry.
func (l *Ledger) request(e *entry) Verdict {
	switch {
	case e.lost < suspectAt && !l.mayMark():
		l.remove(e)
		return Proceed
	case l.shard.Stopping():
		return Wait
	case e.lost < suspectAt:
		e.enter(arming)
		l.stored.arming++
		l.change()
	default:
		l.enqueue(e)
	}
	l.schedule()
	return Wait
}

// End follows the turn that Begin has allowed. It does nothing if that turn has no mark.
func (l *Ledger) End() {
	if e := l.current; e != nil {
		l.current = nil
		e.end()
	}
}

// Abandon replaces End for a handler that does not return. It keeps its mark, because it can still exhaust
// the memory.
func (l *Ledger) Abandon() { l.current = nil }

// Extension keeps the mark of a handler that continues outside the shard. The zero value has no mark.
type Extension struct {
	entry *entry
	ended bool
}

// Extend keeps the mark of the current turn, if there is one, until [Extension.End].
func (l *Ledger) Extend() Extension {
	e := l.current
	if e != nil {
		e.running++
		e.slow++
	}
	return Extension{entry: e}
}

// Resume gives the mark to the current turn, which adopts the handler's changes. [Ledger.End] must follow.
func (l *Ledger) Resume(x *Extension) {
	if x.entry != nil && !x.ended {
		l.current = x.entry
		l.current.running++
	}
}

// End may be called more than once.
func (x *Extension) End() {
	if x.entry != nil && !x.ended {
		x.ended = true
		x.entry.slow--
		x.entry.end()
	}
}

// Abandon is like [Ledger.Abandon]. A later End does nothing.
func (x *Extension) Abandon() {
	if x.entry != nil && !x.ended {
		x.ended = true
		x.entry.slow--
	}
}

func (e *entry) end() {
	e.running--
	if e.running > 0 || e.state != armed {
		return
	}
	e.ledger.node.hasReturned(e.run.Method).Store(true)
	if e.awaited == 0 { // otherwise equal transactions would keep removing each other's marks
		e.enter(returned)
		e.alone = false
		e.ledger.change()
	}
}

// Disarm removes all marks and the name of this process from the record, because the shard is about to be
// handed over or stopped. It wakes all runs. If the shard goes on serving, the name returns within a second.
func (l *Ledger) Disarm() {
	if l.stored.signed || (l.stored.inFlight && l.stored.willBeSigned) {
		l.change()
	}
	for _, e := range l.entries {
		if e.marked() || e.state == queued {
			l.withdraw(e)
		}
	}
	l.shard.Wake()
}

// withdraw takes back the mark of an entry, or its request for one.
func (l *Ledger) withdraw(e *entry) {
	if e.marked() {
		l.change()
	}
	l.shelve(e)
	l.shard.Wake()
}

// shelve makes an entry idle without clearing its run of suspicion.
func (l *Ledger) shelve(e *entry) {
	l.dequeue(e)
	e.enter(idle)
	e.alone = false
	if !e.inherited {
		l.remove(e)
	}
}

// Release lets the convicted calls of a grain run again, as suspects. It fails if there are none.
func (l *Ledger) Release(grain kind.Address) error {
	found := false
	for _, e := range l.entries {
		if e.state == convicted && !e.run.Message && e.run.grain() == grain {
			l.node.convicted.Delete(e)
			e.enter(idle)
			e.lost = suspectAt
			l.change()
			found = true
		}
	}
	if !found {
		return failure.New(failure.InvalidField, "no call of %s/%s is refused because of crashes", grain.Kind, grain.Key)
	}
	return nil
}

func (l *Ledger) add(r Run, lost int) *entry {
	e := &entry{run: r, ledger: l, lost: lost, since: time.Now()}
	l.entries[r.ID] = e
	l.grains[r.grain()]++
	return e
}

func (l *Ledger) remove(e *entry) {
	l.dequeue(e)
	l.node.convicted.Delete(e)
	e.enter(idle)
	delete(l.entries, e.run.ID)
	grain := e.run.grain()
	l.grains[grain]--
	if l.grains[grain] == 0 {
		delete(l.grains, grain)
	}
}
