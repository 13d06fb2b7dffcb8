package actors

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The transactions of a batch become ordinary calls, so this file has none of their rules. It only saves them their
// goroutines: one goroutine takes them one after another, enters the shards of each, and gives it its first turn.
// That turn usually decides it. Otherwise the call waits like any other, for example for its grains to be loaded.
//
// A transaction that may wait for long leaves its batch, before it has had any effect: one that needs holds or a
// processor, finds a grain taken, or is a repeat. As a single operation, it delays no other reply, and can be withdrawn.

// transactionQueue has the transactions of one batch that have not had a turn yet. A handler may be slow or never
// return, so a further goroutine takes over whenever none has taken a transaction for scatterAfter.
type transactionQueue struct {
	rt       *Runtime
	list     []op.Command
	done     op.Finisher
	deadline int64    // see moment; 0 means no deadline
	others   []uint32 // scratch space for the places of the batch's other commands

	replyBytes atomic.Int64 // see batchReplies
	// open counts the transactions that have not finished, plus the goroutines. The queue is recycled when it reaches zero.
	open atomic.Int32

	mu   sync.Mutex // guards the fields below
	todo []*batchedTransaction
	next int // the transactions in todo before this index have been taken
	// taken counts all that were ever taken, and seen is that count when the timer was last set. As in batchDispatch,
	// the timer stays armed for later uses of the queue.
	taken, seen uint64
	timer       *time.Timer
	armed       bool
}

// batchedTransaction is a transaction that is a command of a batch. It is the Completer of its call.
type batchedTransaction struct {
	queue   *transactionQueue
	place   [1]uint32
	call    *call // nil until the first try to enter the shards
	encoded bool  // the command has the reply
	decoder codec.TransactionDecoder
	request quernv1.TransactionServiceCommitRequest
	reply   quernv1.TransactionServiceCommitResponse
}

// errLeavesBatch completes the call of a transaction that must continue as a single operation. It reaches no caller.
var errLeavesBatch = errors.New("actors: the transaction leaves its batch")

// submitTransactions is SubmitCommands for commands among which there are transactions.
func (r *Runtime) submitTransactions(c *op.Commands, places []uint32) {
	q := r.takeQueue()
	q.list, q.done = c.List, c.Done
	q.deadline, q.others = moment(c.Deadline), q.others[:0]
	q.replyBytes.Store(0)
	q.mu.Lock()
	q.todo, q.next = q.todo[:0], 0
	for _, place := range places {
		if c.List[place].Method != handles.TransactionCommit {
			q.others = append(q.others, place)
			continue
		}
		b := r.takeBatched()
		b.queue, b.place[0] = q, place
		q.todo = append(q.todo, b)
	}
	n, host := len(q.todo), c.Host
	q.open.Store(int32(n) + 1)
	q.taken++ // a timer that is still armed must not take this for a standstill
	q.mu.Unlock()
	if len(q.others) > 0 {
		r.submitSlices(c, q.others, nil) // a host takes only one job
	}
	worthWorker := r.durable && n >= largeBatch && parallel.Enabled() // see commandBatch.worthWorker
	if host == nil || worthWorker || !host.Take(q) {
		q.Start()
	}
}

// takeQueue returns an unused queue, which recycles itself; see transactionQueue.release.
func (r *Runtime) takeQueue() *transactionQueue {
	if q, ok := r.pools.queues.Get().(*transactionQueue); ok {
		return q
	}
	return &transactionQueue{rt: r}
}

// takeBatched returns an unused batchedTransaction, which recycles itself when it has finished.
func (r *Runtime) takeBatched() *batchedTransaction {
	if b, ok := r.pools.batched.Get().(*batchedTransaction); ok {
		return b
	}
	return new(batchedTransaction)
}

// Start implements op.Job.
func (q *transactionQueue) Start() { q.rt.workers.Run(q) }

// Allowance implements op.Job.
func (*transactionQueue) Allowance() time.Duration { return 0 }

// Run implements op.Job. The goroutine must be counted in q.open.
func (q *transactionQueue) Run() {
	defer q.release() // also if a turn ends the goroutine
	var busy *batchedTransaction
	for b := q.take(nil); b != nil; b = q.take(busy) {
		busy = nil
		if !b.run() {
			busy = b
		}
	}
}

// take returns the next transaction, or nil if none remains. It first puts the given one, which may be nil, at the end.
func (q *transactionQueue) take(busy *batchedTransaction) *batchedTransaction {
	q.mu.Lock()
	defer q.mu.Unlock()
	if busy != nil {
		q.todo = append(q.todo, busy)
	}
	if q.next == len(q.todo) {
		return nil
	}
	b := q.todo[q.next]
	q.todo[q.next] = nil
	q.next++
	q.taken++
	if q.next < len(q.todo) && !q.armed {
		q.arm()
	}
	return b
}

// arm sets the timer. q.mu must be held.
func (q *transactionQueue) arm() {
	q.armed, q.seen = true, q.taken
	if q.timer == nil {
		q.timer = time.AfterFunc(scatterAfter, q.timerFired)
	} else {
		q.timer.Reset(scatterAfter)
	}
}

// timerFired starts a further goroutine if transactions remain, and none has been taken since the timer was set.
func (q *transactionQueue) timerFired() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.armed = false
	switch {
	case q.next == len(q.todo):
	case q.taken != q.seen:
		q.arm()
	default:
		q.open.Add(1) // the remaining transactions keep the count above zero
		q.Start()
	}
}

// release subtracts 1 from q.open. The caller must not use the queue afterwards, unless it is still counted there.
func (q *transactionQueue) release() {
	if q.open.Add(-1) == 0 {
		q.list, q.done = nil, nil
		q.rt.pools.queues.Put(q)
	}
}

// run gives the transaction its first turn. If a shard is busy, it returns false the first time, and waits the second
// time. It must wait here, because transactions that each had a goroutine would keep each other's shards busy.
func (b *batchedTransaction) run() (started bool) {
	rt, postponed := b.queue.rt, b.call != nil
	if !postponed && !b.newCall() {
		b.Completed(0, errLeavesBatch)
		return true
	}
	c, t := b.call, b.call.txn
	var buffer [8]*shard
	shards := t.shards(buffer[:0], t.homeShard)
	switch busy := enterAll(shards); {
	case busy == nil:
	case !postponed:
		return false
	case rt.overload.Active() || rt.queueForAll(t.shards(buffer[:0], busy)) != nil: // the shard may stay busy for long
		t.homeShard.submit(c, b)
		return true
	}
	rt.mail.calls.note()
	t.runOn(shards, t.homeShard.handle)
	return true
}

// newCall sets b.call, and reports whether it has. Otherwise the transaction must leave its batch. If it is
// invalid, the single operation reports that.
func (b *batchedTransaction) newCall() bool {
	q := b.queue
	rt, cmd := q.rt, b.command()
	if cmd.Info.FromGrain() || b.decoder.Decode(cmd.Request, &b.request) != nil {
		return false
	}
	in := &b.request
	home := rt.shardOf(in.GetKey())
	if home.id != cmd.Shard || len(in.GetCallers()) > 0 {
		return false
	}
	for _, operation := range in.GetOperations() { // saves hashing the request twice
		if call := operation.GetCall(); call != nil {
			if o := rt.shardOf(call.GetKey()); o != home && !rt.mayJoin(home, o) {
				return false
			}
		}
	}
	o := Operation{
		Kind: handles.KindTransaction, Key: in.GetKey(), Method: cmd.Method.Procedure, IdempotencyKey: in.GetIdempotencyKey(),
		Info: cmd.Info, Command: in, Reply: &b.reply,
	}
	if in.GetGuard() != nil {
		o.Guard = GuardOf(&handles.Operation{Request: in})
	}
	if cmd.Session != nil {
		o.Session = Session{ID: cmd.Session.ID, Number: cmd.Number, Settled: cmd.Settled, SettledOther: cmd.SettledOther}
		o.Memo = &cmd.Session.Memo
	}
	finished := false
	defer func() {
		if !finished { // one of the program's unmarshalers has ended the goroutine
			b.Completed(0, failure.New(failure.HandlerFailed, "a request of the transaction cannot be decoded; nothing was done"))
		}
	}()
	c, err := rt.newCall(&o)
	finished = true
	if err != nil {
		return false
	}
	if c.txn == nil || c.txn.any(func(p *participant) bool { return p.prepares }) || rt.turnCost(c.txn) > 0 {
		c.recycle()
		return false
	}
	c.deadline, c.done = q.deadline, b
	b.call, c.txn.batched = c, b
	return true
}

// leavesBatch completes the call with errLeavesBatch, and reports whether it has. A transaction that has begun an attempt
// stays in its batch, because it would have to repeat its waits.
func (t *transaction) leavesBatch() bool {
	if t.batched == nil || t.home != nil {
		return false
	}
	t.call.complete(errLeavesBatch)
	return true
}

func (b *batchedTransaction) command() *op.Command { return &b.queue.list[b.place[0]] }

// reserve reports whether the batch has room for a reply of the given size.
func (b *batchedTransaction) reserve(bytes int) bool {
	return bytes <= uncountedReply || b.queue.replyBytes.Add(int64(bytes)) <= batchReplies
}

// encodeReply gives the command its reply, which has the given size.
func (b *batchedTransaction) encodeReply(bytes int) {
	cmd := b.command()
	cmd.Reply = slices.Grow(cmd.Reply[:0], bytes)[:bytes]
	_, _ = b.reply.MarshalToSizedBufferVT(cmd.Reply) // the generated encoder never fails
	b.encoded = true
}

// dropReply reverses encodeReply.
func (b *batchedTransaction) dropReply() {
	cmd := b.command()
	cmd.Reply, b.encoded = cmd.Reply[:0], false
}

// Completed implements Completer.
func (b *batchedTransaction) Completed(epoch uint64, err error) {
	q, cmd := b.queue, b.command()
	switch e, _ := err.(*failure.Error); {
	case err == nil && b.encoded:
	case err == nil && b.reserve(b.reply.SizeVT()): // it is a stored result
		b.encodeReply(b.reply.SizeVT())
	case err == nil: // the single operation gets that result too
		cmd.Left, cmd.MaybeApplied = true, true
	case err == errLeavesBatch, //nolint:errorlint // it is passed bare
		e != nil && mayRunElsewhere(e),
		e != nil && e.Reason == failure.DeadlineExceeded: // the transaction may have a later deadline than its batch
		b.dropReply()
		cmd.Left = true
	default:
		b.dropReply()
		cmd.Err = asFailure(err)
	}
	if !cmd.Left {
		cmd.Node, cmd.Epoch = q.rt.cfg.Node, epoch
	}
	q.done.Finished(b.place[:])
	b.queue, b.call = nil, nil
	b.encoded = false
	b.reply.Results = nil
	q.rt.pools.batched.Put(b)
	q.release()
}
