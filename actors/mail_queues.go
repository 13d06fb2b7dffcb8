package actors

import (
	"cmp"
	"container/heap"
	"iter"
	"slices"

	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/internal/kind/fanout"
)

// The messages of an inbox that must stay in order have one queue for each sender or subscription. Only the first message of
// a queue can run, so a message that fails, is put off or waits for room holds back the others at no cost. The queues are
// in heaps, by the time at which their first messages are due.

// senderQueue has the messages of one sender, or of one subscription, that are in memory.
type senderQueue struct {
	// Invariant: there is at least one message, and the numbers increase.
	messages []*message
	inline   [1]*message // spares most queues an allocation
	volume   volume
	wait     *roomWait // nil unless the queue waits for room

	// The heap is ordered by due and then by tie. The field index is the queue's place in it.
	due   int64
	tie   uint64
	index int32

	// The remaining fields describe the first message; see mail_held.go.
	putOffs  uint8 // how often in a row it has been told "not now", up to crowdFrom
	held     bool
	stalled  bool
	failedAt int64 // about the time of its first failure, by the shard's clock, or 0
}

func (q *senderQueue) first() *message { return q.messages[0] }

// queueHeap implements heap.Interface.
type queueHeap []*senderQueue

func (h *queueHeap) Len() int { return len(*h) }

func (h *queueHeap) Less(i, j int) bool {
	a, b := (*h)[i], (*h)[j]
	return a.due < b.due || (a.due == b.due && a.tie < b.tie)
}

func (h *queueHeap) Swap(i, j int) {
	all := *h
	all[i], all[j] = all[j], all[i]
	all[i].index, all[j].index = int32(i), int32(j)
}

func (h *queueHeap) Push(x any) {
	q, _ := x.(*senderQueue)
	q.index = int32(len(*h))
	*h = append(*h, q)
}

func (h *queueHeap) Pop() any {
	all, last := *h, len(*h)-1
	q := all[last]
	all[last] = nil
	*h = all[:last]
	return q
}

// top returns the queue that is due first, or nil if none is waiting for a time.
func (h *queueHeap) top() *senderQueue {
	if len(*h) == 0 || (*h)[0].due == messaging.NoTurn {
		return nil
	}
	return (*h)[0]
}

// senderQueues has all queues of an inbox. The zero value is empty.
type senderQueues struct {
	volume volume // of all messages
	// Each queue is in one of the heaps. The crowd has those that have been put off repeatedly; see mail_held.go.
	ready, crowd queueHeap
	byPeer       map[string][]*senderQueue // nil until there are more than unindexedQueues
	spare        *senderQueue              // an empty queue, or nil
}

const unindexedQueues = 8

func (qs *senderQueues) count() int { return len(qs.ready) + len(qs.crowd) }

func (qs *senderQueues) heapOf(q *senderQueue) *queueHeap {
	if q.putOffs >= crowdFrom {
		return &qs.crowd
	}
	return &qs.ready
}

// all yields the queues, which must not change meanwhile.
func (qs *senderQueues) all(yield func(*senderQueue) bool) {
	for _, h := range [...]queueHeap{qs.ready, qs.crowd} {
		for _, q := range h {
			if !yield(q) {
				return
			}
		}
	}
}

// messages yields the messages, queue by queue.
func (qs *senderQueues) messages(yield func(*message) bool) {
	for q := range qs.all {
		for _, msg := range q.messages {
			if !yield(msg) {
				return
			}
		}
	}
}

// sorted returns the messages in the order of their arrival.
func (qs *senderQueues) sorted() []*message { return slices.SortedFunc(qs.messages, byNumber) }

func byNumber(a, b *message) int { return cmp.Compare(a.number, b.number) }

// from returns the queues that have a peer.
func (qs *senderQueues) from(peer string) iter.Seq[*senderQueue] {
	return func(yield func(*senderQueue) bool) {
		candidates := [...][]*senderQueue{qs.ready, qs.crowd}
		if qs.byPeer != nil {
			candidates = [...][]*senderQueue{qs.byPeer[peer], nil}
		}
		for _, some := range candidates {
			for _, q := range some {
				if q.first().peer() == peer && !yield(q) {
					return
				}
			}
		}
	}
}

// sentBy returns the messages that have a peer.
func (qs *senderQueues) sentBy(peer string) iter.Seq[*message] {
	return func(yield func(*message) bool) {
		for q := range qs.from(peer) {
			for _, msg := range q.messages {
				if !yield(msg) {
					return
				}
			}
		}
	}
}

// of returns the queue to which a message would belong, or nil if there is none yet.
func (qs *senderQueues) of(msg *message) *senderQueue {
	for q := range qs.from(msg.peer()) {
		if q.first().staysInOrderWith(msg) {
			return q
		}
	}
	return nil
}

// open adds a queue that has one message, and does not run until it is ranked.
func (qs *senderQueues) open(msg *message) *senderQueue {
	q := qs.spare
	if q == nil {
		q = new(senderQueue)
	}
	qs.spare = nil
	q.inline[0] = msg
	q.messages, q.due = q.inline[:], messaging.NoTurn
	heap.Push(&qs.ready, q)
	switch {
	case qs.byPeer != nil:
		qs.index(q)
	case qs.count() > unindexedQueues:
		qs.byPeer = make(map[string][]*senderQueue)
		for other := range qs.all {
			qs.index(other)
		}
	}
	return q
}

func (qs *senderQueues) index(q *senderQueue) {
	peer := q.first().peer()
	qs.byPeer[peer] = append(qs.byPeer[peer], q)
}

// close removes a queue together with its last message.
func (qs *senderQueues) close(q *senderQueue) {
	heap.Remove(qs.heapOf(q), int(q.index))
	if peer := q.first().peer(); len(qs.byPeer[peer]) > 1 {
		qs.byPeer[peer] = slices.DeleteFunc(qs.byPeer[peer], func(other *senderQueue) bool { return other == q })
	} else {
		delete(qs.byPeer, peer)
	}
	if qs.byPeer != nil && qs.count() == 0 {
		*qs = senderQueues{} // maps and slices do not shrink
	}
	*q = senderQueue{}
	qs.spare = q
}

// setPutOffs moves a queue to the crowd, or back, if necessary. The caller must rank it.
func (qs *senderQueues) setPutOffs(q *senderQueue, n uint8) {
	was := qs.heapOf(q)
	q.putOffs = n
	if to := qs.heapOf(q); to != was {
		heap.Remove(was, int(q.index))
		heap.Push(to, q)
	}
}

// auditQueues checks the totals and the places of the queues.
func (ib *inbox) auditQueues(a *audit) {
	if ib.queues.count() > auditLimit {
		return
	}
	all, held := 0, 0
	for q := range ib.queues.all {
		inHeap := (*ib.queues.heapOf(q))[q.index] == q
		a.require("inbox.queues", inHeap && q.volume.n == len(q.messages) && q.first().queue == q)
		all += q.volume.n
		if q.held {
			held += q.volume.n
		}
	}
	a.require("inbox.queues", all == ib.queues.volume.n)
	a.require("inbox.held", held == ib.held.volume.n)
}

// enqueue adds a message to the queue of its sender.
func (ib *inbox) enqueue(msg *message) {
	q := ib.queues.of(msg)
	switch {
	case q == nil:
		q = ib.queues.open(msg)
	case msg.number > q.messages[len(q.messages)-1].number:
		q.messages = append(q.messages, msg)
	default: // it has been loaded
		at, _ := slices.BinarySearchFunc(q.messages, msg, byNumber)
		if at == 0 {
			ib.release(q)
		}
		q.messages = slices.Insert(q.messages, at, msg)
	}
	ib.countQueued(q, msg, 1)
	msg.queue = q
	if q.first() == msg {
		ib.rank(q)
	}
}

// dequeue removes a message from its queue.
func (ib *inbox) dequeue(msg *message) {
	q := msg.queue
	msg.queue = nil
	ib.countQueued(q, msg, -1)
	ib.overtaken = min(ib.overtaken+1, cycleMessages)
	if q.first() != msg {
		at, _ := slices.BinarySearchFunc(q.messages, msg, byNumber)
		q.messages = slices.Delete(q.messages, at, at+1)
		return
	}
	ib.release(q)
	if len(q.messages) == 1 {
		ib.queues.close(q)
		return
	}
	q.messages[0] = nil
	q.messages = q.messages[1:]
	ib.rank(q)
}

// countQueued is like inbox.count.
func (ib *inbox) countQueued(q *senderQueue, msg *message, n int) {
	size := msg.volume()
	ib.queues.volume.add(size, n)
	q.volume.add(size, n)
	if q.held {
		ib.held.volume.add(size, n)
	}
}

// rank moves a queue to its place, after its first message or its wait has changed.
func (ib *inbox) rank(q *senderQueue) {
	msg := q.first()
	q.due, q.tie = msg.GetNextAtMs(), msg.number
	if q.wait != nil || msg.standsAside() || msg.GetMethod() == fanout.MethodRefused || ib.overflow.precedes(msg) {
		q.due = messaging.NoTurn
	}
	if q.putOffs >= crowdFrom { // a grain may have several limits, and a few tries should reach them all
		q.tie *= golden
	}
	heap.Fix(ib.queues.heapOf(q), int(q.index))
}

// peer returns the key of the grain that has sent the message, or has refused it.
func (msg *message) peer() string {
	if msg.GetRefusal() != nil {
		return msg.GetKey()
	}
	return msg.GetFromKey()
}

// standsAside reports whether a message gets no turn, and holds back no other.
func (msg *message) standsAside() bool { return msg.kept() || msg.queued() }

// staysInOrderWith reports whether two messages of an inbox belong to the same queue. Only for a refused message does the
// receiver's kind matter. The others are addressed to the inbox's grain, but may use different names for its kind.
func (msg *message) staysInOrderWith(other *message) bool {
	returned, ofFeed := msg.GetRefusal() != nil, msg.ofFeed()
	switch {
	case msg.sender() != other.sender() || msg.GetKey() != other.GetKey():
		return false
	case returned != (other.GetRefusal() != nil) || ofFeed != other.ofFeed() || msg.standsAside() || other.standsAside():
		return false
	case ofFeed:
		return msg.GetName() == other.GetName()
	default:
		return !returned || msg.GetKind() == other.GetKind()
	}
}
