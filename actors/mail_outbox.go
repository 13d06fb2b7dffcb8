package actors

import (
	"context"
	"encoding/binary"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/storage"
)

// A message to another shard waits in the outbox of its sender's shard until the receiving shard
// has stored the message. Each pair of shards has at most one delivery batch in flight, which holds
// the durable messages with the lowest numbers. The receiver records the highest number that it has
// accepted, in the same commit that adds the messages to their inboxes. From then on, the receiver
// skips all messages up to that number. A batch may therefore be repeated at any later time, even
// by a later owner of the sending shard.
//
// The high bits of a number hold the epoch, so a shard does not reuse a number even if its store
// has lost data.

const (
	// deliveryBytes limits the size of a delivery batch. MailLimits.Parcel limits the number of
	// messages in the batch.
	deliveryBytes = 1 << 20
	// outboxMessages and outboxBytes limit the outbox of a shard, which is held entirely in
	// memory.
	outboxMessages = 100_000
	outboxBytes    = 64 << 20
	// The delay after a failed delivery doubles from firstPause to lastPause.
	firstPause = 50 * time.Millisecond
	lastPause  = 30 * time.Second
)

// Carrier takes delivery batches to shards on other nodes.
type Carrier interface {
	// Carry returns once the messages are durable at the destination shard. Each message is an
	// encoded MessageRecord. Carry returns an error if it cannot confirm that the messages are
	// durable.
	Carry(ctx context.Context, to, from uint32, numbers []uint64, messages [][]byte) error
}

// outbox is the part that holds a shard's messages to other shards. It also records which messages
// the shard has accepted from other shards.
type outbox struct {
	part
	read, reading bool
	// Invariant: the numbers in a queue increase, and its durable messages come first.
	queues   map[uint32]*outQueue
	ready    []*outQueue // queues that may have messages to send
	inFlight int         // the number of delivery batches in flight
	// Invariant: these are the totals of the queues.
	n, bytes int
	posted   []*message // added since the last commit started
	// Invariant: empty unless a commit is in flight.
	committing []*message // in the commit in flight
	settled    [][]byte   // keys of delivered messages, which the next commit deletes
	// dropped holds the messages that an operator has dropped, which the next commit deletes.
	// droppedCommitting holds the dropped messages that the commit in flight deletes. Dropped
	// messages stay in their queues until the deletion is durable.
	dropped, droppedCommitting []*message
	orphans                    int // loaded messages not yet linked to their senders' inboxes

	taken           map[uint32]*taken
	takenDirty      []*taken  // changed since the last commit started
	takenCommitting []*taken  // in the commit in flight
	loadWaiters     waitQueue // calls that arrived before the outbox was loaded
	pause           grainPause
	skippedTimer    bool // an inbox's turn was skipped because the outbox was not loaded

	results deliveryResults
	// retryAt is when a delivery or the load is next retried, as the time since clockOrigin, or 0
	// if nothing has failed. The sweeper reads this field.
	retryAt atomic.Int64
}

func (o *outbox) audit(a *audit) {
	a.waiting += o.loadWaiters.len()
	a.require("outbox.committing", len(o.committing) == 0 || o.shard.gate.busy())
	if o.n+len(o.queues) > auditLimit {
		return
	}
	n, bytes := 0, 0
	for _, queue := range o.queues {
		var last *message
		for _, msg := range queue.messages {
			a.require("outbox.queues", last == nil || (last.number < msg.number && (last.durable || !msg.durable)))
			last = msg
			n++
			bytes += msg.bytes
		}
	}
	a.require("outbox.n", n == o.n && bytes == o.bytes)
}

func (o *outbox) init(s *shard) {
	o.shard = s
	o.results.take = o.takeResults
}

// outQueue holds the messages to one shard, ordered by number. The durable messages come first.
type outQueue struct {
	to         uint32
	messages   []*message
	queued     bool // the queue is in outbox.ready
	inProgress bool
	failures   int
	retry      int64 // when a failed delivery is retried, as the time since clockOrigin, or 0
}

// taken records the highest message number that this shard has accepted from another shard.
type taken struct {
	from                       uint32
	highest, committed, stored uint64
	flags                      grainFlags // whether it is dirty or committing, as for a grain
}

// delivery is a delivery batch: copies of messages that are on their way to one shard.
type delivery struct {
	origin   uint32
	from     *activation // nil if the sender is on another node
	queue    *outQueue
	messages []message
	err      error // the result of the delivery
}

func (d *delivery) bytes() (n int) {
	for i := range d.messages {
		n += d.messages[i].bytes
	}
	return n
}

func originOf(shard uint32) string { return strconv.FormatUint(uint64(shard), 10) }

func (o *outbox) full() bool { return o.n >= outboxMessages || o.bytes >= outboxBytes }

// crowded reports whether publishers must wait. They may fill only a quarter of the outbox, which
// leaves room for other messages.
func (o *outbox) crowded() bool {
	local := &o.shard.rt.mail.dispatcher.local
	return int64(o.n)+local.n.Load() >= outboxMessages/4 || int64(o.bytes)+local.bytes.Load() >= outboxBytes/4
}

func (o *outbox) queue(to uint32) *outQueue {
	queue := o.queues[to]
	if queue == nil {
		if o.queues == nil {
			o.queues = make(map[uint32]*outQueue)
		}
		queue = &outQueue{to: to}
		o.queues[to] = queue
	}
	return queue
}

// add adds a message to the outbox.
func (o *outbox) add(to uint32, msg *message, sender *inbox) {
	s := o.shard
	msg.number, msg.durable = s.numbers.next(), !s.rt.gated
	msg.queue, msg.sender = o.queue(to), sender
	if sender != nil {
		sender.away++
	}
	msg.queue.messages = append(msg.queue.messages, msg)
	o.n++
	o.bytes += msg.bytes
	o.posted = append(o.posted, msg)
	s.gate.charge(msg.bytes)
	s.needsFlush = true
	if msg.durable {
		o.enqueue(msg.queue)
	}
}

func (o *outbox) enqueue(queue *outQueue) {
	if !queue.queued {
		queue.queued = true
		o.ready = append(o.ready, queue)
	}
}

// release removes a message from the counts when the message leaves the outbox.
func (o *outbox) release(msg *message) {
	msg.gone = true
	o.n--
	o.bytes -= msg.bytes
	if msg.sender != nil {
		msg.sender.away--
	}
}

// commits reports whether the outbox has changes that require a commit. Deleting delivered messages
// does not require a commit, because the receiver skips those messages if they are sent again.
func (o *outbox) commits() bool {
	return len(o.posted) > 0 || len(o.takenDirty) > 0 || o.pause.flags&dirty != 0
}

// encode adds the changes since the last commit to f.
func (o *outbox) encode(f *commit.Buffer) error {
	for _, key := range o.settled {
		f.Records = append(f.Records, storage.Record{Key: key, Delete: true})
	}
	o.settled = nil
	for i, msg := range o.posted {
		o.posted[i] = nil
		if msg.gone {
			continue
		}
		start := len(f.Arena)
		f.Arena = record.AppendOutboxKey(f.Arena, msg.queue.to, msg.number)
		middle := len(f.Arena)
		var err error
		if f.Arena, err = msg.encode(f.Arena); err != nil {
			return err
		}
		f.Add(start, middle, false)
		msg.stored = true
		o.committing = append(o.committing, msg)
	}
	o.posted = o.posted[:0]
	for _, msg := range o.dropped {
		f.Records = append(f.Records, storage.Record{Key: record.AppendOutboxKey(nil, msg.queue.to, msg.number), Delete: true})
	}
	o.droppedCommitting, o.dropped = o.dropped, nil
	for _, t := range o.takenDirty {
		start := len(f.Arena)
		f.Arena = record.AppendTakenKey(f.Arena, t.from)
		middle := len(f.Arena)
		f.Arena = binary.BigEndian.AppendUint64(f.Arena, t.highest)
		f.Add(start, middle, false)
		t.committed, t.flags = t.highest, committing
	}
	o.takenCommitting, o.takenDirty = append(o.takenCommitting, o.takenDirty...), o.takenDirty[:0]
	o.pause.encode(f)
	return nil
}

// committed is called when the commit in flight is durable. The messages in that commit may now be
// sent.
func (o *outbox) committed() {
	for i, msg := range o.committing {
		o.committing[i] = nil
		if !msg.gone {
			msg.durable = true
			o.enqueue(msg.queue)
		}
	}
	o.committing = o.committing[:0]
	for _, msg := range o.droppedCommitting {
		o.release(msg)
		msg.queue.messages = slices.DeleteFunc(msg.queue.messages, func(other *message) bool { return other == msg })
	}
	o.droppedCommitting = nil
	for i, t := range o.takenCommitting {
		o.takenCommitting[i] = nil
		t.stored = t.committed
		t.flags &^= committing
	}
	o.takenCommitting = o.takenCommitting[:0]
	if resumed := o.pause.committed(); resumed {
		o.shard.timers.again()
	}
}

// rollback discards all changes that are not durable.
func (o *outbox) rollback() {
	for _, queue := range o.queues {
		queue.messages = slices.DeleteFunc(queue.messages, func(msg *message) bool {
			if !msg.durable {
				o.release(msg)
			}
			return !msg.durable
		})
	}
	for _, list := range [][]*taken{o.takenDirty, o.takenCommitting} {
		for _, t := range list {
			t.highest, t.flags = t.stored, 0
		}
	}
	clear(o.posted)
	clear(o.committing)
	o.posted, o.committing = o.posted[:0], o.committing[:0]
	o.takenDirty, o.takenCommitting = o.takenDirty[:0], o.takenCommitting[:0]
	o.dropped, o.droppedCommitting = nil, nil
	o.pause.rollback()
}

// reset passes the calls that are waiting for the load to the next activation. It also marks the
// outbox as not loaded, which keeps messages from being processed while the remaining parts are
// reset.
func (o *outbox) reset() {
	o.shard.ownership.deferAll(&o.loadWaiters)
	o.read, o.queues = false, nil
}

// busy reports whether the outbox is being loaded or has deliveries in progress.
func (o *outbox) busy() bool { return o.reading || o.inFlight > 0 || len(o.ready) > 0 }

// retryDue reports whether outbox.retry has work to do. The argument is the current time, measured
// since clockOrigin. Any goroutine may call retryDue.
func (o *outbox) retryDue(now int64) bool {
	next := o.retryAt.Load()
	return next != 0 && next <= now
}

// publish updates the metrics.
func (o *outbox) publish() {
	counts, paused := &o.shard.counts, 0
	if o.paused() {
		paused = 1
	}
	publishCount(&counts.outgoing, o.n)
	publishCount(&counts.paused, paused)
}

// send starts a delivery batch for each ready queue that has durable messages.
func (o *outbox) send() {
	s := o.shard
	if len(o.ready) == 0 || o.waits() || s.ownership.leaseExpired() {
		return
	}
	for i, queue := range o.ready {
		o.ready[i] = nil
		queue.queued = false
		if queue.inProgress || queue.retry != 0 {
			continue
		}
		if n := queue.durable(s.rt.cfg.Mail.Parcel); n > 0 {
			queue.inProgress = true
			o.inFlight++
			s.counts.deliveries.Add(1)
			d := &delivery{origin: s.id, from: s.activation, queue: queue, messages: make([]message, n)}
			for i := range d.messages {
				queue.messages[i].copyTo(&d.messages[i])
				d.messages[i].number = queue.messages[i].number
			}
			s.rt.mail.dispatcher.enqueue(queue.to, d)
		}
	}
	o.ready = o.ready[:0]
}

// durable returns the number of messages in the next delivery batch.
func (queue *outQueue) durable(limit int) (n int) {
	bytes := 0
	for n < min(len(queue.messages), limit) && queue.messages[n].durable {
		if bytes += queue.messages[n].bytes; bytes > deliveryBytes && n > 0 {
			break
		}
		n++
	}
	return n
}

// deliveryResults collects the delivery batches that have succeeded or failed, until the sending
// shard handles them.
type deliveryResults struct {
	mu         sync.Mutex
	deliveries []*delivery // protected by mu
	take       func()      // the event that is posted to the shard for the first result
}

// finish reports the result of a delivery to the sending shard.
func (d *delivery) finish(err error) {
	d.err = err
	a := &d.from.outbox.results
	a.mu.Lock()
	a.deliveries = append(a.deliveries, d)
	first := len(a.deliveries) == 1
	a.mu.Unlock()
	if first {
		d.from.post(a.take)
	}
}

func (o *outbox) takeResults() {
	a := &o.results
	a.mu.Lock()
	deliveries := a.deliveries
	a.deliveries = nil
	a.mu.Unlock()
	for _, d := range deliveries {
		o.deliveryEnded(d, d.err)
	}
}

// deliveryEnded removes the messages of a successful delivery from the outbox, or schedules a
// retry if the delivery failed.
func (o *outbox) deliveryEnded(d *delivery, err error) {
	s := o.shard
	queue := d.queue
	queue.inProgress = false
	o.inFlight--
	if err != nil {
		pause := min(firstPause<<min(queue.failures, 20), lastPause)
		queue.failures++
		queue.retry = int64(time.Since(clockOrigin) + pause)
		o.retryAt.Store(earlier(o.retryAt.Load(), queue.retry))
		if pause == lastPause {
			s.rt.log.Warn("cannot deliver messages to another shard; retrying", slog.Any("shard", s.id), slog.Any("to", queue.to), slog.Int("messages", len(queue.messages)), slog.Any("err", err))
		}
		return
	}
	queue.failures = 0
	for _, msg := range queue.messages[:len(d.messages)] {
		o.release(msg)
		if msg.stored {
			o.settled = append(o.settled, record.AppendOutboxKey(nil, queue.to, msg.number))
		}
	}
	queue.messages = slices.Delete(queue.messages, 0, len(d.messages))
	o.enqueue(queue)
}

// retry repeats any failed deliveries, and loads the outbox again if its load has failed. The
// sweeper posts retry as an event.
func (o *outbox) retry() {
	if !o.shard.ownership.active() { // Do not load the outbox: either another node owns the shard now, or a commit may still change the stored outbox.
		return
	}
	now := int64(time.Since(clockOrigin))
	next := int64(0)
	o.startLoad() // in case the load has failed
	for _, queue := range o.queues {
		switch {
		case queue.retry == 0:
		case queue.retry > now:
			next = earlier(next, queue.retry)
		default:
			queue.retry = 0
			o.enqueue(queue)
		}
	}
	o.retryAt.Store(next)
}

// deliveryTurn is the work that accepts delivery batches from other shards.
type deliveryTurn struct {
	deliveries []*delivery
	loads      uint8 // the number of loads of subscribers for which the turn has waited
}

func (*deliveryTurn) needs() needs { return needsWorker }

func (t *deliveryTurn) turn(s *shard, _ *grain, c *call) {
	o := &s.outbox
	if !o.admitDelivery(c) || s.subscriptions.awaitSubscribers(c, t) {
		return
	}
	o.beginDelivery(c)
	flags := grainFlags(0)
	for _, d := range t.deliveries {
		flags |= o.receive(d, c)
	}
	o.endDelivery(c, flags)
}

// admitDelivery reports whether the shard can accept messages from other shards now. If not, it has
// queued or refused the call that brings them.
func (o *outbox) admitDelivery(c *call) bool {
	s := o.shard
	if o.awaitLoad(c) {
		return false
	}
	if s.box.cycle < s.mail.pace.deliveriesFrom {
		s.box.yield(c)
		return false
	}
	if s.residents.overfull() {
		s.refuse(c, errMemoryFull)
		return false
	}
	return true
}

// beginDelivery prepares a call to run the handlers of the messages that it brings.
func (o *outbox) beginDelivery(c *call) {
	c.epoch = o.shard.ownership.epoch()
	c.wrote = true
}

// endDelivery answers that call, once the changes with the given flags are durable.
func (o *outbox) endDelivery(c *call, flags grainFlags) {
	c.identity = kind.Identity{} // clear the identity of the last message
	o.shard.gate.answer(nil, flags, c, nil)
}

func (o *outbox) receive(d *delivery, c *call) grainFlags {
	t := o.taken[d.origin]
	if t == nil {
		t = &taken{from: d.origin}
		o.taken[d.origin] = t
	}
	for i := range d.messages {
		msg := &d.messages[i]
		if msg.number <= t.highest {
			continue
		}
		t.highest = msg.number
		if t.flags&dirty == 0 { // mark the accepted number as dirty before the delivery, because the handler may never return
			t.flags |= dirty
			o.takenDirty = append(o.takenDirty, t)
		}
		o.shard.mail.deliver(msg, c)
	}
	return t.flags
}
