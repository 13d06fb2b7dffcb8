package client

import (
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
)

// batch is a set of calls to one shard that are sent in one frame. The calls may come from
// different callers, and each has its own sequence number, result and retries. A batch is guarded
// by engine.mu.
type batch struct {
	stream    *stream
	shard     uint32
	single    bool   // the batch holds one call, which is sent as a plain operation
	keyed     bool   // the batch's calls have idempotency keys, and therefore no sequence numbers
	id        uint64 // id on the stream; 0 until the batch is sent
	calls     []*call
	remaining int // calls without a reply
	// The field "first" is the sequence number of the batch's first write, and the field
	// "generation" identifies the session that assigned that number. The other writes have
	// consecutive numbers. The field "first" is 0 until the batch is sent, unless the batch's calls
	// already had numbers.
	first      uint64
	generation uint32
	writes     uint32
	bytes      int             // total size of the requests, which are stored in the calls' groups
	method     *handles.Method // the method that all calls share; used if methods is empty
	methods    []uint32
	deadline   time.Time // the latest deadline of the calls; zero if any call has none
}

const (
	// batchCalls is the maximum number of calls in a batch. It bounds the work that a shard does
	// for one batch.
	batchCalls = 256
	// batchBytes is the maximum total size of the requests in a batch.
	batchBytes = 64 << 10
	// batchHead estimates the size of a batch without its requests.
	batchHead = 24
	// keptBatches is the maximum number of batches that are kept for reuse.
	keptBatches = 4096
)

// openBatches holds the batches of one shard that further calls may join; either may be nil. A node
// numbers either all writes of a batch or none, so calls with idempotency keys have a separate
// batch.
type openBatches struct{ numbered, keyed *batch }

func (o *openBatches) of(keyed bool) **batch {
	if keyed {
		return &o.keyed
	}
	return &o.numbered
}

// close stops further calls from joining b.
func (o *openBatches) close(b *batch) {
	if open := o.of(b.keyed); *open == b {
		*open = nil
	}
}

// fits reports whether a call can join the batch.
func (b *batch) fits(c *call, size int) bool {
	st := b.stream
	return len(b.calls) < batchCalls && b.bytes+size <= min(batchBytes, int(st.hello.GetMaxFrameBytes())/2) &&
		!st.stopping && st.outstanding < int(st.hello.GetWindow()) && (c.number == 0) == (b.first == 0) &&
		(c.number == 0 || c.number == b.first+uint64(b.writes) && c.generation == b.generation)
}

// enqueue adds a call to the open batch for its shard, or else to a new batch. A new batch uses
// the stream to the shard's owner if possible, and otherwise the stream selected for the call's
// group. The stream's writer sends the batch later. enqueue returns false if no stream has room.
func (e *engine) enqueue(c *call) bool {
	size := c.request.len()
	owner := e.owner(c.shard)
	b := *e.openBatches[c.shard].of(c.idempotent)
	if b == nil || c.waits || owner != nil && owner != b.stream || !b.fits(c, size) {
		st := owner
		if st == nil {
			st = e.pickStream(c)
		}
		if st == nil {
			return false
		}
		b = e.newBatch(st, c)
	}
	b.add(c)
	c.state, c.batch = callInBatch, b
	if c.attempts++; c.attempts > 1 {
		e.stats.Retries++
	}
	st := b.stream
	if !c.waits {
		st.outstanding++
	}
	if st.bytes += size; st.bytes >= fullFrame {
		st.seal()
		st.wakeWriter()
	}
	return true
}

func (b *batch) add(c *call) {
	if c.method != b.method && len(b.methods) == 0 {
		for range b.calls {
			b.methods = append(b.methods, b.stream.ref(b.method))
		}
	}
	if len(b.methods) > 0 || c.method != b.method {
		b.methods = append(b.methods, b.stream.ref(c.method))
	}
	b.bytes += c.request.len()
	if c.session != nil && !b.single {
		c.offset = b.writes
		b.writes++
	}
	b.deadline = latest(b.deadline, c.of.deadline)
	b.calls = append(b.calls, c)
}

// newBatch creates an empty batch for c. The caller adds c to it.
func (e *engine) newBatch(st *stream, c *call) *batch {
	var b *batch
	if n := len(e.spareBatches); n > 0 {
		b, e.spareBatches = e.spareBatches[n-1], e.spareBatches[:n-1]
	} else {
		b = new(batch)
	}
	b.stream, b.shard, b.method, b.deadline = st, c.shard, c.method, c.of.deadline
	b.single, b.keyed = c.waits, c.idempotent // a blocking call needs its own id, so that it can be canceled
	if !b.single {
		b.first, b.generation = c.number, c.generation
		*e.openBatches[c.shard].of(b.keyed) = b
	}
	st.pending = append(st.pending, b)
	st.bytes += batchHead
	return b
}

// latest returns the later of two deadlines, with zero meaning no deadline.
func latest(a, b time.Time) time.Time {
	if a.IsZero() || b.IsZero() {
		return time.Time{}
	}
	if b.After(a) {
		return b
	}
	return a
}

// leaveBatch detaches a call from its batch. The call keeps the sequence number that it had in the
// batch.
func (c *call) leaveBatch() {
	b := c.batch
	if !c.waits {
		b.stream.outstanding--
	}
	if !b.single && c.session != nil && b.first != 0 {
		c.number, c.generation = b.first+uint64(c.offset), b.generation
	}
	c.batch = nil
}

// filter keeps only those calls of an unsent batch for which the callback returns true.
func (b *batch) filter(stays func(*call) bool) {
	all := slices.Clone(b.calls)
	clear(b.calls)
	b.calls, b.bytes, b.methods, b.writes = b.calls[:0], 0, b.methods[:0], 0
	for _, c := range all {
		if stays(c) {
			b.add(c)
		}
	}
}

// removeUnsent removes a call from its unsent batch. The other calls keep their
// numbers.
func (e *engine) removeUnsent(c *call) {
	b := c.batch
	if b.first == 0 || b.single {
		c.leaveBatch()
		b.filter(func(other *call) bool { return other != c })
		return
	}
	all := slices.Clone(b.calls)
	for _, other := range all {
		other.leaveBatch()
	}
	b.filter(func(*call) bool { return false })
	for _, other := range all {
		if other != c {
			other.attempts--
			e.dispatch(other)
		}
	}
}

// encodeBatches encodes the pending batches into the frame.
func (st *stream) encodeBatches() {
	for len(st.pending) > 0 {
		all := st.pending
		st.pending, st.sparePending, st.bytes = st.sparePending[:0], nil, 0
		for i, b := range all {
			all[i] = nil
			st.engine.openBatches[b.shard].close(b)
			st.encodeBatch(b)
		}
		st.sparePending = all[:0]
	}
}

// encodeBatch numbers the writes of a batch and encodes it into the frame.
func (st *stream) encodeBatch(b *batch) {
	if b.writes > 0 {
		st.assignNumbers(b)
	}
	switch {
	case len(b.calls) == 0:
		st.engine.recycle(b)
		return
	case b.single || !st.hello.GetBatches():
		st.encodeSingly(b)
		return
	}
	st.register(b)
	in := &st.head
	*in = wire.Batch{ID: b.id, Shard: b.shard, TimeoutMS: timeout(b.deadline), Methods: in.Methods[:0]}
	if b.writes > 0 {
		s := st.engine.sessions[b.shard]
		st.announceSession(s)
		in.Number, in.Settled, in.SettledOther = b.first, s.nonBlocking.settled, s.waits.settled
	}
	if len(b.methods) > 0 {
		in.Methods = append(in.Methods, b.methods...)
	} else {
		in.Methods = append(in.Methods, st.ref(b.method))
	}
	before := len(st.out.operations)
	out, start := wire.AppendBatch(st.out.operations, in)
	out = wire.EndAhead(out, start, b.bytes)
	for _, c := range b.calls {
		out = append(out, c.request.of(c.of.requests)...)
	}
	st.out.operations = out
	st.bound(b, before)
}

// timeout returns the number of milliseconds until deadline, or 0 if there is no deadline.
func timeout(deadline time.Time) uint32 {
	if deadline.IsZero() {
		return 0
	}
	return uint32(min(max(time.Until(deadline).Milliseconds(), 1), 1<<31))
}

// assignNumbers gives sequence numbers to the writes of a batch that do not have them yet. Writes
// that do not fit in the session's window are removed from the batch.
func (st *stream) assignNumbers(b *batch) {
	e := st.engine
	s := e.sessions[b.shard]
	fits := uint32(0)
	switch {
	case s.state != sessionOpen:
	case b.first != 0 && b.generation == s.generation:
		return
	case b.first == 0:
		fits = min(b.writes, s.nonBlocking.remaining())
	}
	if fits < b.writes {
		var again callList
		b.filter(func(c *call) bool {
			if c.session == nil || c.offset < fits {
				return true
			}
			again.push(c)
			return false
		})
		for c := again.pop(); c != nil; c = again.pop() {
			c.leaveBatch()
			c.attempts--
			e.begin(c)
		}
	}
	if b.first = 0; b.writes > 0 {
		b.first, b.generation = s.nonBlocking.take(b.writes), s.generation
	}
}

// encodeSingly encodes each call of a batch as a separate operation.
func (st *stream) encodeSingly(b *batch) {
	all := []*call{b.calls[0]}
	if len(b.calls) > 1 {
		all = slices.Clone(b.calls)
	}
	for _, c := range all {
		outstanding := st.outstanding
		c.leaveBatch()
		st.outstanding = outstanding
		own := &batch{stream: st, shard: b.shard, single: true, calls: []*call{c}, remaining: 1}
		c.batch = own
		st.register(own)
		o := wire.Operation{ID: own.id, Method: st.ref(c.method), Request: c.message(), TimeoutMS: timeout(c.of.deadline)}
		if c.session != nil {
			o.Number = c.number
			o.Settled, o.SettledOther = c.session.settledFor(c)
			st.announceSession(c.session)
		}
		before := len(st.out.operations)
		st.out.operations = wire.AppendRawOperation(st.out.operations, &o)
		st.bound(own, before)
	}
	st.engine.recycle(b)
}

// message returns the encoded request without the tag and length that precede it in a batch.
func (c *call) message() []byte {
	b := c.request.of(c.of.requests)[1:] // skip the tag
	for b[0] >= 1<<7 {                   // skip the length
		b = b[1:]
	}
	return b[1:]
}

// bound finishes the frame if it has become too large. If the batch b alone exceeds the node's
// frame limit, the calls in b fail.
func (st *stream) bound(b *batch, before int) {
	limit := int(st.hello.GetMaxFrameBytes())
	n := st.out.len()
	if n <= limit {
		if n >= fullFrame {
			st.finishFrame()
			st.wakeWriter()
		}
		return
	}
	last := slices.Clone(st.out.operations[before:])
	st.out.operations = st.out.operations[:before]
	if len(last) <= limit {
		st.finishFrame()
		st.out.operations = append(st.out.operations, last...)
		return
	}
	for _, c := range b.calls { // exactly one call, because batch.fits keeps batches of several calls small
		c.leaveBatch()
		err := failure.New(failure.Limit, "operation is too large: %d bytes, but the node's limit is %d", len(last), limit)
		if c.maybeApplied && c.method.Write {
			err = failure.New(failure.OutcomeUnknown, "the operation may have been applied; it cannot be sent again: %s", err.Message)
		}
		st.engine.answer(c, err)
	}
	st.release(b)
}

// Batch implements wire.ResponseVisitor.
func (st *stream) Batch(encoded []byte) error {
	r := &st.reply
	if err := wire.ReadBatchReply(encoded, r); err != nil {
		return err
	}
	b, err := st.inFlightBatch(r.ID)
	if err != nil {
		return err
	}
	if len(r.Replies) != len(b.calls) {
		return fmt.Errorf("got %d replies for a batch of %d calls", len(r.Replies), len(b.calls))
	}
	if len(r.Errors)+len(r.Later) == 0 && b.remaining == len(b.calls) {
		st.engine.onBatchReply(b, st, r.Replies)
		st.release(b)
		return nil
	}
	errs := make([]*failure.Error, len(r.Replies))
	for _, e := range r.Errors {
		errs[e.Part] = e.Err
	}
	for i, c := range b.calls {
		if c == nil || slices.Contains(r.Later, uint32(i)) {
			continue
		}
		b.calls[i] = nil
		b.remaining--
		st.engine.onReply(c, st, r.Replies[i], errs[i])
	}
	if b.remaining == 0 {
		st.release(b)
	}
	return nil
}

// inFlightBatch returns the in-flight batch with the given id.
func (st *stream) inFlightBatch(id uint64) (*batch, error) {
	if id == 0 || id > uint64(len(st.inFlight)) || st.inFlight[id-1] == nil {
		return nil, fmt.Errorf("reply for batch %d, which is not in flight", id)
	}
	return st.inFlight[id-1], nil
}

// Reply implements wire.ResponseVisitor.
func (st *stream) Reply(id uint64, index uint32, reply []byte, err *failure.Error) error {
	b, broken := st.inFlightBatch(id)
	if broken != nil {
		return broken
	}
	if int(index) >= len(b.calls) || b.calls[index] == nil {
		return fmt.Errorf("reply for operation %d of batch %d, which is not in flight", index, id)
	}
	c := b.calls[index]
	b.calls[index] = nil
	st.engine.onReply(c, st, reply, err)
	if b.remaining--; b.remaining == 0 {
		st.release(b)
	}
	return nil
}

// register assigns a batch its id on the stream.
func (st *stream) register(b *batch) {
	b.remaining = len(b.calls)
	if n := len(st.free); n > 0 {
		b.id = st.free[n-1]
		st.free = st.free[:n-1]
		st.inFlight[b.id-1] = b
		return
	}
	st.inFlight = append(st.inFlight, b)
	b.id = uint64(len(st.inFlight))
}

// release frees the id of a batch. It drops any pending cancellation, which would otherwise cancel
// the next batch that uses the id.
func (st *stream) release(b *batch) {
	id := b.id
	st.inFlight[id-1] = nil
	st.free = append(st.free, id)
	if len(st.cancels) > 0 {
		st.cancels = slices.DeleteFunc(st.cancels, func(other uint64) bool { return other == id })
	}
	st.engine.recycle(b)
}

// recycle keeps a batch for reuse.
func (e *engine) recycle(b *batch) {
	if len(e.spareBatches) == keptBatches {
		return
	}
	clear(b.calls)
	*b = batch{calls: b.calls[:0], methods: b.methods[:0]}
	e.spareBatches = append(e.spareBatches, b)
}

// This method invokes the callback for every call on the stream.
func (st *stream) each(do func(*call)) {
	for _, b := range slices.Concat(st.pending, st.inFlight) {
		if b == nil {
			continue
		}
		for _, c := range slices.Clone(b.calls) { // iterate over a copy, because the callback may remove calls
			if c != nil {
				do(c)
			}
		}
	}
}
