package actors

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/session"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/tracing"
)

// The states of a call's reply slot. The goroutine that completes the call sets the state to
// answered. The caller sets the state to blocked before blocking, and to abandoned when giving up.
//
//	waiting ──► answered            (completed before the caller blocked)
//	waiting ──► blocked ──► answered (the completer wakes the caller)
//	            blocked ──► abandoned ──► answered (the caller is gone)
const (
	slotWaiting uint32 = iota
	slotBlocked
	slotAnswered
	slotAbandoned
)

// call is one operation on its way through a shard. If the field event is set, the struct instead
// holds an event that was posted to the shard. A call also serves as the slot that receives its
// reply. Once call.complete has run, only the caller may touch the call, because the caller may
// already have returned the call to the pool.
type call struct {
	// next links the call into the mailbox, a grain's queue or the gate. A call is in only one of
	// these lists at a time.
	next *call
	// depth is the height of the mailbox's stack at this call. The field is atomic because a
	// submitter may read it after the call has left the stack.
	depth atomic.Int32

	state atomic.Uint32
	wake  chan struct{}
	pool  *callPool
	sample

	common
	rare
	timed       []timedReply // the timed runs of handlers that wait for this reply
	parkingSlot parking      // backing storage for parking
	pins        []*grain     // grains that are kept resident while the call waits
	// results are the entries of the idempotency keys that the call has looked up.
	results []*dedupEntry
	// slices holds the slices of batches that the call stands for. Until its turn, such a call has one
	// slice. At the gate, further slices may join it. The field runner is set during the turn.
	slices []*commandSlice
	runner *commandRunner
}

// common holds the fields that most calls use. The struct is cleared as a whole.
type common struct {
	// plain is set if the operation uses none of the fields of the struct rare, and calls of the
	// operation's kind never wait for a wake-up. See [shard.fastPath].
	plain bool
	// userCode is set if the handler belongs to the user's program and so may never return. Other
	// callers must not run such a handler on their own goroutines.
	userCode  bool
	purpose   purpose
	admitted  bool  // the call was admitted before it had to wait
	wrote     bool  // the call's turn changed something, or must not be repeated for another reason
	hosts     bool  // the submitting goroutine may run any handler
	finished  bool  // the call's slow handler has finished; see rare.slow
	numbered  bool  // the call's result was stored in its session, or replayed from the session
	readOnly  bool  // the call must not change any state
	reruns    uint8 // how often the call ran on a state that was then rolled back
	kindIndex int
	done      op.Completer // receives the result if no caller blocks on the call
	grain     *grain       // the grain that the call holds, or whose commit the call's reply waits for
	event     func()
	deadline  int64 // see moment; 0 means no deadline

	key, method    string
	command, reply proto.Message
	info           *callinfo.Info // the caller and the metadata; may be nil
	err            error
	epoch          uint64 // the epoch of the call's turn; 0 if the call had no turn
}

// rare holds the fields that few calls use. The struct is cleared as a whole.
type rare struct {
	session        handles.Session
	memo           *handles.Memo // caches the lookup of the session; may be nil
	client         *grain        // the session's grain; set when the call is admitted
	idempotencyKey string
	keptFor        string    // Operation.KeptFor
	hash           kind.Hash // hash of the request, if there is an idempotency key
	guard          *handles.Guard
	ticket         *Ticket          // cancels the wait; nil if the kind never waits
	parking        *parking         // set from the turn that parked the call until its next turn
	broken         map[string]error // load errors of the steps, by key
	steps          []Step           // set if the kind is a Composer
	txn            *transaction     // set if the steps take effect together
	hold           *holdCall        // set for a callHold
	waitUntil      int64            // when the call stops waiting for a held grain, or 0; see moment
	opening        *opening         // set if the call opens a session
	due            int64            // due time of the timer that caused the call
	dueClass       byte             // class of the timer that caused the call
	slow           *slowCall        // set if the handler is slow
	wroteOthers    bool             // an earlier run of the slow handler may have written to other grains
	arrival        arrival          // when the call first found its grain busy; for a message, copied from the call that lets the message go first
	trials         trials           // see collections_trial.go
	commitSpan     tracing.Span     // set once the reply of a traced call waits at the gate
	short          bool             // Operation.Short
	identity       kind.Identity    // identifies a message, or a slow call without a session or idempotency key
	deliveries     []*delivery      // the delivery batches of a callDeliver
	localQueue     *localQueue      // the local messages of a callDeliver
	opened         kind.Opened      // holds the request and reply of the message being handled
	message        *message         // the message being handled
	attempt        *attempt         // the attempt of a callAttempt
	activation     *activation      // the activation in which the event may run; nil means any
	loads          uint8            // the number of loads for which a callDeliver has waited
	erases         *session.Numbers // for callClose: the session stays open, and only loses the contents of these results
	pauses         bool             // for callPause: true to pause, false to resume
}

// purpose is the type of work that a call does: an operation, or internal work of the shard.
type purpose uint8

const (
	callOperation purpose = iota
	callDue               // runs a timer
	callOpen              // opens a session
	callClose             // closes a session
	callWatch             // starts a watch
	callPolled            // runs a read on behalf of polls
	callMail              // handles a message from a grain's inbox
	callDeliver           // receives messages from another shard
	callPause             // pauses or resumes the grains
	callAttempt           // claims an attempt of a grain's task, or stores the attempt's result
	callHold              // carries a step of a transaction from another shard
)

// callPool recycles the calls of one runtime. Runtimes do not share a pool, because a channel that
// was created in a synctest bubble must stay in that bubble.
type callPool struct {
	free     sync.Pool
	activity *activity // nil only in tests
}

func (p *callPool) get() *call {
	if c, ok := p.free.Get().(*call); ok {
		c.state.Store(slotWaiting)
		return c
	}
	return &call{pool: p, wake: make(chan struct{}, 1), sample: sample{random: rand.Uint64()}}
}

func (c *call) recycle() {
	if !c.plain {
		c.rare = rare{}
		if c.parkingSlot.call != nil {
			c.parkingSlot = parking{}
		}
		if cap(c.pins) > keptPins {
			c.pins = nil
		}
		clear(c.slices)
		c.slices, c.runner = c.slices[:0], nil
	}
	c.common = common{}
	c.next, c.began = nil, 0
	c.pool.free.Put(c)
}

// keptPins is the largest capacity of the slice call.pins that a recycled call keeps.
const keptPins = 1024

// abandoned reports whether the caller has given up and will not read the slot.
func (c *call) abandoned() bool { return c.state.Load() == slotAbandoned }

// givenUp reports whether the caller has given up or canceled the call's ticket.
func (c *call) givenUp() bool { return c.abandoned() || (c.ticket != nil && c.ticket.given.Load()) }

// wait blocks until the call completes or ctx ends. It returns the epoch of the call's turn, or 0
// if the epoch is not known. The caller must not use the call afterwards.
func (c *call) wait(ctx context.Context) (epoch uint64, err error) {
	ended := ctx.Done()
	switch {
	case c.state.Load() != slotWaiting || !c.state.CompareAndSwap(slotWaiting, slotBlocked):
	case ended == nil:
		<-c.wake
	default:
		ticket := c.ticket
		select {
		case <-c.wake:
		case <-ended:
			if c.state.CompareAndSwap(slotBlocked, slotAbandoned) {
				ticket.Cancel(true)
				return 0, gaveUp(ctx)
			}
			<-c.wake
		}
	}
	epoch, err = c.epoch, c.err
	c.recycle()
	return epoch, err
}

// gaveUp returns the error for an operation whose caller stopped waiting.
func gaveUp(ctx context.Context) error {
	err := ctx.Err()
	if err == context.DeadlineExceeded {
		return failure.Wrap(err, failure.DeadlineExceeded, "deadline exceeded before the reply; the operation may have been applied")
	}
	return failure.Wrap(err, failure.Canceled, "canceled before the reply; the operation may have been applied")
}

// callList is a first-in, first-out list of calls.
type callList struct {
	first, last *call
	n           int
}

func (l *callList) push(c *call) {
	c.next = nil
	if l.last == nil {
		l.first = c
	} else {
		l.last.next = c
	}
	l.last = c
	l.n++
}

func (l *callList) pop() *call {
	c := l.first
	if c == nil {
		return nil
	}
	l.first = c.next
	if l.first == nil {
		l.last = nil
	}
	l.n--
	c.next = nil
	return c
}

// append moves all calls of another list to the end of this one.
func (l *callList) append(other *callList) {
	for c := other.pop(); c != nil; c = other.pop() {
		l.push(c)
	}
}

// prepend moves all calls of another list to the front of this one.
func (l *callList) prepend(other *callList) {
	if other.n == 0 {
		return
	}
	if other.last.next = l.first; l.last == nil {
		l.last = other.last
	}
	l.first, l.n = other.first, l.n+other.n
	*other = callList{}
}

// extract removes and returns the calls that match. Both lists keep their order.
func (l *callList) extract(match func(*call) bool) (matched callList) {
	all := l.take()
	for c := all.pop(); c != nil; c = all.pop() {
		if match(c) {
			matched.push(c)
		} else {
			l.push(c)
		}
	}
	return matched
}

// take empties the list and returns its previous contents.
func (l *callList) take() callList {
	taken := *l
	*l = callList{}
	return taken
}

// internal reports whether the call was caused by a timer, a message or an attempt. No client waits for
// such a call. If the call is dropped, the shard creates another one later.
func (c *call) internal() bool { return c.purpose == callDue || c.needsInbox() }

// needsInbox reports whether the inbox of the call's grain must be loaded before the call's turn.
func (c *call) needsInbox() bool { return c.purpose == callMail || c.purpose == callAttempt }
