package actors

import (
	"cmp"
	"log/slog"
	"math/bits"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/record"
)

// Every waiting message has a record, and normally it is in memory too. An inbox overflows in four cases, in which some
// messages are only in the store:
//
//   - A queue cannot run, and has stalled or takes memory that is needed. Its first message stays in memory, and the later
//     ones leave. The sender of a stalled queue need not wait for room; see mail_stall.go.
//   - The inbox is full. That happens in a cycle, or if very many senders have stalled, or continue at once.
//   - The grain has more tasks than it can run; see mail_surplus.go.
//   - The entries of its subscriptions would fill the inbox, although each publisher sends only a few.
//
// The invariant is that the messages in memory are the first ones of their sender. A span describes where the others
// are. It takes the sender's new messages too, and is read in pages once the sender has none left in memory. A page is
// read only after the grain's earlier changes are durable, so it lacks no message, and has none that was removed.
//
// Spans are not stored. A load reads all records of the inbox, page by page, and finds the spans again.

// overflow describes the messages of an inbox that are only in the store.
type overflow struct {
	senders map[keyID]*span
	others  *span // for the senders that have no span; nil unless the inbox has been full
	feeds   *span // for all subscriptions, or nil
	n       int   // the number of those messages
	tasks   int   // the surplus tasks among them
	// counted is the part of them for which senders must wait. It omits what has arrived for a stuck span, and each message
	// that is read removes half a message. So senders continue at half the recipient's rate until it has caught up.
	counted volume
	resume  uint64 // where the first span begins that may be read, or 0
	// recovered is set if a stuck sender's message has left since retriedAt; see retryStuck.
	recovered bool
	retriedAt int64
	isLogged  bool
	// A page waits for the grain's commits, of which there can be two. It covers the numbers up to requested.
	commits   int
	requested uint64
	marks     [record.MarkCount]*message // nil for those that the inbox lacks; see mail_marks.go
}

// span is a range of numbers, in which some senders' messages are only in the store. All their later messages join it.
type span struct {
	from, last uint64
	created    uint64 // the shard's latest number at that time
	inMemory   int    // the sender's earlier messages
	stuck      bool
	// ofTasks and ofFeeds are set for the spans whose messages delay no sender.
	ofTasks, ofFeeds bool
	lacksRoom        bool // the entries in memory must first make room
}

func (sp *span) readable() bool { return sp.inMemory == 0 && !sp.lacksRoom && sp.from <= sp.last }

// counts reports whether the span's new messages are part of overflow.counted.
func (sp *span) counts() bool { return !sp.stuck && !sp.ofTasks && !sp.ofFeeds }

// mayOverflow reports whether a message in g's inbox may leave memory. The other messages have their own limits, or g can
// cancel them.
func (msg *message) mayOverflow(g *grain) bool {
	if msg.ofFeed() {
		return msg.isForSubscriber()
	}
	return msg.GetRefusal() == nil && (!msg.sentBy(g) || (msg.GetDueAtMs() == 0 && msg.GetName() == ""))
}

// precedes reports whether the store may have an earlier message of the same queue as one that is in memory. That is possible
// only for a message that may not overflow.
func (o *overflow) precedes(msg *message) bool {
	sp := o.spanOf(msg)
	return sp != nil && sp.from <= sp.last && msg.GetRefusal() == nil && !msg.ofFeed()
}

// sender returns the grain that has sent the message. The surplus tasks with one method count as a sender of their own.
func (msg *message) sender() keyID {
	if msg.isSurplus() {
		return keyID{kind: msg.GetMethod()}
	}
	return keyID{msg.GetFromKind(), msg.GetFromKey()}
}

// spanOf returns the span that has, or would have, a message, or nil.
func (o *overflow) spanOf(msg *message) *span {
	if o == nil {
		return nil
	}
	if sp := o.spanFor(msg); sp != nil && msg.number >= sp.from {
		return sp
	}
	return nil
}

// spanFor is like spanOf, but ignores the number of the message.
func (o *overflow) spanFor(msg *message) *span {
	switch {
	case msg.ofFeed():
		return o.feeds
	case msg.isSurplus():
		return o.senders[msg.sender()]
	default:
		return cmp.Or(o.senders[msg.sender()], o.others)
	}
}

// add notes that a message is only in the store.
func (o *overflow) add(sp *span, msg *message) {
	sp.last = max(sp.last, msg.number)
	o.n++
	if sp.ofTasks {
		o.tasks++
	}
	if sp.counts() {
		o.counted.add(msg.volume(), 1)
	}
	o.note(sp)
}

// note updates the field resume after a span has changed.
func (o *overflow) note(sp *span) {
	if sp.readable() && (o.resume == 0 || sp.from < o.resume) {
		o.resume = sp.from
	}
}

// count is like inbox.count.
func (o *overflow) count(g *grain, msg *message, n int) {
	if sp := o.senders[msg.sender()]; sp != nil && !msg.ofFeed() && msg.mayOverflow(g) {
		sp.inMemory += n
		if sp.stuck && sp.inMemory == 0 {
			sp.stuck, o.recovered = false, true
		}
		o.note(sp)
	}
}

// hasEarlier reports whether a grain with the given key may have a message in the store that precedes a number.
func (o *overflow) hasEarlier(key string, number uint64) bool {
	precedes := func(sp *span) bool { return sp != nil && sp.from <= min(sp.last, number) }
	for sender, sp := range o.senders {
		if sender.key == key && precedes(sp) {
			return true
		}
	}
	return precedes(o.others)
}

func (o *overflow) size() int {
	if o == nil {
		return 0
	}
	return o.n
}

func (ib *inbox) ownOverflow() *overflow {
	if ib.overflow == nil {
		ib.overflow = &overflow{senders: make(map[keyID]*span)}
	}
	return ib.overflow
}

func (ib *inbox) isLarge() bool { return ib.overflow != nil || ib.reported.Listed() }

// keepArrival adds a message that has been delivered to an inbox.
func (ml *mail) keepArrival(g *grain, ib *inbox, msg *message) (inMemory bool) {
	isLarge := ib.isLarge() || (msg.ofFeed() && ml.isFullOfEntries(ib))
	if !isLarge || !ib.read || !msg.mayOverflow(g) {
		ml.keep(g, ib, msg)
		return true
	}
	ml.spillIfDue(g, ib)
	return ml.keepOrOverflow(g, ib, msg)
}

// keepOrOverflow adds a new message to an inbox that has been read.
func (ml *mail) keepOrOverflow(g *grain, ib *inbox, msg *message) (inMemory bool) {
	ml.renumber(msg)
	if !ml.leaveInStore(g, ib, msg) {
		ml.keep(g, ib, msg)
		return true
	}
	ml.shard.counts.overflowed.Add(1)
	ml.addToCommit(g, ib, msg)
	ml.noteBacklog(g, ib)
	return false
}

// leaveInStore reports whether the newest message of an inbox must stay out of memory, and then adds it to a span.
func (ml *mail) leaveInStore(g *grain, ib *inbox, msg *message) bool {
	if !ml.shard.rt.durable || !msg.mayOverflow(g) {
		return false
	}
	sp := ib.overflow.spanOf(msg)
	if sp == nil {
		if !ml.lacksRoomFor(ib, msg) && !ib.overflow.isMarked(msg) {
			return false
		}
		sp = ib.openSpan(msg)
	}
	if sp == ib.overflow.others {
		sp.stuck = ml.stuckAt(g, ib) <= ml.shard.now()
	}
	ib.overflow.add(sp, msg)
	return true
}

// lacksRoomFor reports whether a message that belongs to no span must begin one.
func (ml *mail) lacksRoomFor(ib *inbox, msg *message) bool {
	switch {
	case msg.ofFeed(): // release 0.10.0 would not apply the mark of a purge to an entry
		return ml.isFullOfEntries(ib) && ml.shard.rt.useNewForms()
	case msg.isSurplus():
		q, page := ib.queues.of(msg), ml.surplusPage()
		return q != nil && (q.volume.n >= page.n || q.volume.bytes >= page.bytes)
	default:
		return ml.isFull(ib)
	}
}

// openSpan adds a span that begins with the newest message of an inbox.
func (ib *inbox) openSpan(msg *message) *span {
	o, sp := ib.ownOverflow(), &span{from: msg.number, ofTasks: msg.isSurplus(), ofFeeds: msg.ofFeed()}
	switch {
	case sp.ofFeeds:
		o.feeds = sp
	case sp.ofTasks:
		sp.inMemory = ib.tasks.surplus[msg.GetMethod()]
		o.senders[msg.sender()] = sp
	default:
		o.others = sp
	}
	return sp
}

// spillIfDue limits the calls of spill, which visits all queues.
func (ml *mail) spillIfDue(g *grain, ib *inbox) {
	if now := ml.shard.now(); now >= ib.spillAt {
		ib.spillAt = now + min(time.Second, ml.shard.rt.cfg.Mail.Stuck).Milliseconds()*int64(1+ib.queues.count()/spilledQueues)
		ml.spill(g, ib)
	}
}

const (
	// spilledQueues is the number of queues that spill visits in a second.
	spilledQueues = 5000
	// A stalled queue stays in memory if it is shorter than shortQueue and shortQueueBytes, and its inbox is less than half
	// full. Each would otherwise cost the read of a page.
	shortQueue      = 16
	shortQueueBytes = 16 << 10
)

// spill removes all but the first message from the queues that have stalled. If the inbox is full, it does so for all queues
// that cannot run.
func (ml *mail) spill(g *grain, ib *inbox) {
	s := ml.shard
	if !s.rt.durable || (ib.overflow == nil && ib.queues.volume.n == ib.queues.count()) { // no queue has a later message
		return
	}
	now, weight, anyStalled := s.now(), ib.weight(), false
	allStalled, isFull, hasRoom := ml.stuckAt(g, ib) <= now, ml.isFull(ib), ml.fullness(ib) < 0.5
	for q := range ib.queues.all {
		if msg := q.first(); msg.GetRefusal() != nil || msg.ofFeed() {
			continue
		}
		q.stalled = ml.stallsAt(ib, q) <= now
		stalled, isShort := allStalled || q.stalled, q.volume.n < shortQueue && q.volume.bytes < shortQueueBytes
		if (stalled && (!isShort || !hasRoom)) || (isFull && (q.held || q.wait != nil)) {
			ml.spillQueue(g, ib, q)
		}
		if stalled && ib.overflow.markStuck(q.first().sender()) {
			anyStalled = true
		}
	}
	s.residents.charge(ib.weight() - weight)
	if anyStalled && !ib.overflow.isLogged {
		ib.overflow.isLogged = true
		s.rt.messageMonitor.Log("overflow", g.address().kind, "").Warn("grain is stuck or paces itself; its messages wait on disk, and their senders continue; see quern grain show",
			slog.String("kind", g.address().kind), slog.String("key", g.address().key))
	}
}

// spillQueue moves the later messages of a queue to the span of their sender.
func (ml *mail) spillQueue(g *grain, ib *inbox, q *senderQueue) {
	staying := []*message{q.first()}
	var sp *span
	for _, msg := range q.messages[1:] {
		if !msg.mayOverflow(g) {
			staying = append(staying, msg)
			continue
		}
		if sp == nil {
			sp = ib.ownOverflow().extendDown(msg, ml.shard.numbers.next())
			if q.first().mayOverflow(g) {
				sp.inMemory = 1
			}
		}
		sp.inMemory++ // for count
		ib.count(g, msg, -1)
		ib.countQueued(q, msg, -1)
		msg.queue = nil
		ib.overflow.add(sp, msg)
	}
	q.messages, q.inline[0] = staying, nil
}

// markStuck marks the span of a sender, and reports whether it has one that was not marked.
func (o *overflow) markStuck(sender keyID) bool {
	if o == nil || o.senders[sender] == nil || o.senders[sender].stuck {
		return false
	}
	o.senders[sender].stuck, o.counted = true, volume{}
	return true
}

// extendDown gives a sender a span that begins with a message, and covers all its messages in the store.
func (o *overflow) extendDown(msg *message, created uint64) *span {
	sp := &span{from: msg.number, created: created, ofTasks: msg.isSurplus()}
	if was := o.spanFor(msg); was != nil {
		sp.last = was.last
	}
	o.senders[msg.sender()] = sp
	return sp
}

// retryStuck follows the success of a message that was stuck. The grain has probably been repaired, so the other failed
// messages are retried at once. Their senders then share each page, instead of reading all pages one after another.
func (ml *mail) retryStuck(g *grain, ib *inbox) {
	s, o := ml.shard, ib.overflow
	o.recovered = false
	if s.now() < o.retriedAt+waitTimer {
		return
	}
	o.retriedAt = s.now()
	for _, q := range slices.Collect(ib.queues.all) {
		msg := q.first()
		if sp := o.senders[msg.sender()]; sp != nil && sp.stuck && msg.GetFailure() != "" && !crashes.Delayed(&msg.MessageRecord) && !crashes.Parked(&msg.MessageRecord) {
			msg.NextAtMs = min(msg.GetNextAtMs(), s.now())
			ml.markChanged(g, msg)
		}
	}
}

// refillIfDue requests the next page of the overflow once no older message can run.
func (ml *mail) refillIfDue(g *grain, ib *inbox) {
	s, o := ml.shard, ib.overflow
	if sp := o.feeds; sp != nil && sp.lacksRoom != ml.entriesExhaustMemory(ib) {
		sp.lacksRoom = !sp.lacksRoom
		o.findResume()
	}
	if o.resume == 0 || o.commits > 0 || !ib.read || g.extra.loadInbox {
		return
	}
	if next := ib.next(s.now()); (next != nil && next.number < o.resume) || (ml.isFull(ib) && !ib.awaitsPage(g) && !ml.isFullOfHeld(ib)) {
		return
	}
	o.requested, o.commits = s.numbers.latest(), bits.OnesCount(uint(g.flags&(dirty|committing)))
	if o.commits == 0 {
		ml.wantPage(g)
	}
}

// isFullOfHeld reports whether an inbox may exceed its limit, because it has nothing but the first messages of held queues. Those
// neither make room nor leave memory, so the other senders would wait for them. The node's budget still applies.
func (ml *mail) isFullOfHeld(ib *inbox) bool {
	n, _ := ib.backlog()
	return ib.held.volume.n >= n && n <= ib.queues.count() && !ml.shard.rt.lacksMemory()
}

// awaitsPage reports whether the grain's own messages in memory cannot run before the next page, so that they make no room for it.
func (ib *inbox) awaitsPage(g *grain) bool {
	for q := range ib.queues.from(g.key) {
		if ib.overflow.precedes(q.first()) {
			return true
		}
	}
	return false
}

// refillAfterCommit follows each commit of a grain that has an overflow.
func (ml *mail) refillAfterCommit(g *grain, o *overflow) {
	if o.commits == 0 {
		return
	}
	o.commits--
	if o.commits == 0 && !g.is(dropped) {
		ml.wantPage(g)
	}
}

// refill moves the messages of a page into memory, if their spans may be read.
func (ml *mail) refill(g *grain, ib *inbox, page *inboxPage) {
	o := ib.overflow
	if o == nil {
		return
	}
	covers := func(sp *span) bool {
		return sp != nil && sp.readable() && sp.from >= page.from && sp.created <= page.latest
	}
	taken := slices.DeleteFunc(page.messages, func(msg *message) bool {
		return msg.number > page.latest || !msg.mayOverflow(g) || !covers(o.spanOf(msg))
	})
	for sp := range o.spans {
		if covers(sp) {
			sp.from = max(sp.from, min(page.end, page.latest+1))
		}
	}
	var read volume
	for _, msg := range taken {
		if msg.isSurplus() {
			o.tasks--
		} else if !msg.ofFeed() {
			read.add(msg.volume(), 1)
		}
		ml.addRefilled(g, ib, msg)
	}
	o.n -= len(taken)
	o.counted = volume{n: max(0, o.counted.n-(read.n+1)/2), bytes: max(0, o.counted.bytes-read.bytes/2)}
	ml.trimOverflow(g, ib)
	for _, q := range slices.Collect(ib.queues.from(g.key)) { // see overflow.precedes
		ib.rank(q)
	}
}

// spans yields all spans.
func (o *overflow) spans(yield func(*span) bool) {
	for _, sp := range o.senders {
		if !yield(sp) {
			return
		}
	}
	for _, sp := range [...]*span{o.others, o.feeds} {
		if sp != nil && !yield(sp) {
			return
		}
	}
}

// findResume sets the field resume.
func (o *overflow) findResume() {
	o.resume = 0
	for sp := range o.spans {
		o.note(sp)
	}
}

// trimOverflow removes the spans that have been read, and the marks that have been applied.
func (ml *mail) trimOverflow(g *grain, ib *inbox) {
	o := ib.overflow
	if o.others != nil && o.others.from > o.others.last {
		o.others = nil
	}
	if o.feeds != nil && o.feeds.from > o.feeds.last {
		o.feeds = nil
	}
	anyCounts := o.others != nil && o.others.counts()
	for sender, sp := range o.senders {
		if sp.from > sp.last && (sp.ofTasks || o.others == nil || o.others.from >= sp.from) { // or else others would read its messages again
			delete(o.senders, sender)
		} else if sp.counts() {
			anyCounts = true
		}
	}
	if !anyCounts {
		o.counted = volume{}
	}
	o.findResume()
	ml.trimMarks(g, ib)
	if o.others == nil && o.feeds == nil && len(o.senders) == 0 {
		ib.overflow = nil
	}
}
