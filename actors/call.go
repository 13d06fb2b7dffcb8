package actors

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/overload"
	"github.com/quern-io/quern/actors/internal/telemetry"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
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

// call is one operation or one [work] on its way through a shard. If the field event is set, the struct
// instead holds an event that was posted to the shard. A call also serves as the slot that receives its
// reply. Once call.complete has run, only the caller may touch the call, because the caller may
// already have returned the call to the pool.
type call struct {
	// next links the call into the mailbox's stack or a callList. A call is in only one of these at a
	// time. prev is valid only in a callList, and not for its first call.
	next, prev *call
	// depth is the height of the mailbox's stack at this call. The field is atomic because a
	// submitter may read it after the call has left the stack.
	depth atomic.Int32

	state atomic.Uint32
	wake  chan struct{}
	pool  *callPool
	sample

	common
	rare
	timed   []telemetry.TimedRun // the timed runs of handlers that wait for this reply
	parking parking              // the call's latest wait for a wake-up; see call.parked
	pins    []*grain             // grains that are kept resident while the call waits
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
	needs     needs           // of the work; 0 for an operation
	accepted  bool            // the call was accepted before it had to wait
	wrote     bool            // the call's turn changed something, or must not be repeated for another reason
	runsAny   bool            // the submitting goroutine may run any handler
	finished  bool            // the call's slow handler has finished; see rare.slow
	numbered  bool            // the call's result was stored in its session, or replayed from the session
	readOnly  bool            // the caller forbids changes; see shard.isRead
	rollbacks uint8           // how often the call ran on a state that was then rolled back
	granted   bool            // the call has waited for a processor, and has got one
	place     overload.Number // in the queues for processors
	kindIndex int
	done      op.Completer // receives the result if no caller blocks on the call
	grain     *grain       // the grain that the call keeps resident, or whose commit the call's reply waits for
	event     func()
	deadline  int64 // see moment; 0 means no deadline

	key, method    string
	command, reply proto.Message
	info           *callinfo.Info // the caller and the metadata; may be nil
	err            error
	epoch          uint64 // the epoch of the call's turn; 0 if the call had no turn
}

// rare holds the fields that few calls use. The struct is cleared as a whole. A field that only one
// kind of work needs belongs to that work.
type rare struct {
	work       work        // nil for an operation
	activation *activation // the activation in which the event may run; nil means any

	// These fields describe the operation.
	session        invoke.Session
	memo           *invoke.Memo // caches the lookup of the session; may be nil
	idempotencyKey string
	keptFor        string        // the message whose handler made the call; see Operation.KeptFor
	hash           kind.Hash     // hash of the request, if there is an idempotency key
	request        kind.Request  // see kind.Turn.Request
	decoding       *lateDecoding // nil unless the hash is still missing; see suspects_requests.go
	guard          *handles.Guard
	readGuard      *handles.Guard // takes the place of guard for a read
	ticket         *Ticket        // cancels the wait; nil if the kind never waits
	steps          []Step         // set if the kind is a Composer
	txn            *transaction   // set if the steps take effect together
	short          bool           // the call must finish quickly; see Operation.Short
	resentKeyed    bool           // the call is a resent write with an idempotency key; see doubtRefusal

	// The call's turns set these fields.
	wroteOthers bool          // an earlier run of the slow handler may have written to other grains
	client      *grain        // the session's grain; set when the call is accepted
	slow        *slowCall     // set if the handler is slow
	identity    kind.Identity // identifies a message, or a slow call without a session or idempotency key
	arrival     arrival       // when the call first found its grain busy or held
	waitUntil   int64         // when the call stops waiting for a held grain, or 0; see moment
	dryRuns     dryRuns       // see collections.go
	commitSpan  tracing.Span  // set once the reply of a traced call waits at the gate
}

// callPool recycles the calls of one runtime. Runtimes do not share a pool, because a channel that
// was created in a synctest bubble must stay in that bubble.
type callPool struct {
	free     sync.Pool
	activity *measurements // nil only in tests
}

func (p *callPool) get() *call {
	if c, ok := p.free.Get().(*call); ok {
		c.state.Store(slotWaiting)
		return c
	}
	return &call{pool: p, wake: make(chan struct{}, 1), random: rand.Uint64()}
}

// event returns a call that runs an event in the activation a, or in any activation if a is nil. For the
// argument runsAny, see activation.postAndHost.
func (p *callPool) event(event func(), a *activation, runsAny bool) *call {
	c := p.get()
	c.event = event
	c.activation = a
	c.runsAny = runsAny
	return c
}

func (c *call) recycle() {
	if !c.plain {
		if c.txn != nil {
			c.txn.recycle()
		}
		c.rare = rare{}
		if c.parking.call != nil {
			c.parking = parking{}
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

// identify returns the identity that a call shares with its retries.
func (c *call) identify() kind.Identity {
	switch {
	case c.session.ID != "":
		number := c.session.Number << 1
		if c.session.Waits {
			number++
		}
		return kind.Identity{Of: c.session.ID, Number: number}
	case c.idempotencyKey != "":
		return kind.Identity{Of: c.idempotencyKey, Grain: true}
	default:
		return c.identity
	}
}

// appendReply appends the encoded reply of a call that has succeeded.
func (c *call) appendReply(b []byte) ([]byte, error) {
	if c.txn != nil && c.txn.batched != nil {
		return append(b, c.txn.batched.command().Reply...), nil
	}
	return codec.Append(b, c.reply)
}

// release unpins the grains that were kept resident until the call's turn.
func (c *call) release() {
	if g := c.grain; g != nil {
		c.grain = nil
		g.extra.pins--
		g.tidy()
	}
	if len(c.pins) > 0 {
		c.unpin()
	}
}

// unpin releases the grains in c.pins.
func (c *call) unpin() {
	for i, g := range c.pins {
		g.extra.pins--
		g.tidy()
		c.pins[i] = nil
	}
	c.pins = c.pins[:0]
}

// wait blocks until the call completes or ctx ends. It returns the epoch of the call's turn, or 0
// if the epoch is not known. The caller must not use the call afterwards.
func (c *call) wait(ctx context.Context) (epoch uint64, err error) {
	if c.state.Load() == slotWaiting && c.state.CompareAndSwap(slotWaiting, slotBlocked) {
		ticket := c.ticket
		if ended := ctx.Done(); ended == nil {
			<-c.wake
		} else {
			select {
			case <-c.wake:
			case <-ended:
				if c.state.CompareAndSwap(slotBlocked, slotAbandoned) {
					ticket.Cancel(true)
					return 0, op.GaveUp(ctx)
				}
				<-c.wake
			}
		}
	}
	epoch, err = c.epoch, c.err
	c.recycle()
	return epoch, err
}

// callList is a first-in, first-out list of calls.
type callList struct {
	first, last *call
	n           int
}

func (l *callList) push(c *call) {
	c.next = nil
	c.prev = l.last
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
	c.prev = nil
	return c
}

// remove takes out a call, which must be in the list.
func (l *callList) remove(c *call) {
	if c == l.first {
		l.pop()
		return
	}
	c.prev.next = c.next
	if c == l.last {
		l.last = c.prev
	} else {
		c.next.prev = c.prev
	}
	l.n--
	c.next = nil
	c.prev = nil
}

// append moves all calls of another list to the end of this one.
func (l *callList) append(other *callList) {
	if other.n == 0 {
		return
	}
	if l.n == 0 {
		l.first = other.first
	} else {
		l.last.next = other.first
		other.first.prev = l.last
	}
	l.last = other.last
	l.n += other.n
	*other = callList{}
}

// prepend moves all calls of another list to the front of this one.
func (l *callList) prepend(other *callList) {
	other.append(l)
	*l = other.take()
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
