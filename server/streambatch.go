package server

import (
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
)

// streamBatch is a batch in progress on a stream. Its commands run together, except for deferred
// commands, which continue as single operations. streamBatch implements op.Completer.
type streamBatch struct {
	op.Commands

	stream *stream
	in     wire.Operation    // the fields that all operations of the batch share
	specs  []*streamMethod   // either one method for all commands or one per command; an unknown method is nil
	known  []*handles.Method // backing array for Methods
	bytes  int
	own    []byte // a copy of the requests, made if the requests must outlive the frame that carried them
}

// incomingBatch is the batch that the reader is processing.
type incomingBatch struct {
	wire.Batch

	begun streamBatch
}

// Batch implements wire.RequestVisitor.
func (s *stream) Batch(encoded []byte) error {
	if s.incoming == nil {
		s.incoming = new(incomingBatch)
	}
	in := &s.incoming.Batch
	if err := wire.ReadBatch(encoded, in); err != nil {
		return err
	}
	if in.Shard >= s.grains.backend.Shards() {
		return failure.New(failure.InvalidField, "shard %d does not exist", in.Shard)
	}
	n := len(in.Requests)
	if refused := s.beginSome(n, len(encoded)); refused != nil {
		return refused
	}
	if len(s.shards) > 0 {
		s.submit() // submit earlier operations first
	}
	b := &s.incoming.begun
	b.fill(s, in, len(encoded))
	if in.Hops > 0 && !s.fromNode {
		b.refuse(s.grains.errNotNode())
		return nil
	}
	var invalid *failure.Error
	if b.Info, invalid = s.infoOf(in.Info); invalid != nil {
		b.refuse(invalid)
		return nil
	}
	if refused := s.admit(false); refused != nil {
		b.refuse(refused)
		return nil
	}
	serves := s.grains.peers == nil || s.grains.peers.Serving(in.Shard)
	switch {
	case slices.Contains(b.specs, nil) || s.grains.commands == nil || in.Hops > 0 && !serves || !s.checkBatch(b):
		b.LeaveAll()
		if in.Hops > 0 {
			s.grains.limiter.leave()
			b.answerUnrun()
			return nil
		}
		s.early.batches++
		return s.startDeferred(b)
	case s.grains.runners != nil && serves && !s.late(in):
		if done, err := s.runBatch(b); done || err != nil {
			return err
		}
	}
	if !s.expectBatch(b) {
		s.grains.limiter.leave()
		b.refuse(errCutOff)
		return errEnded
	}
	s.submitBatch(b)
	return nil
}

// late reports whether a batch's timeout has expired before the batch was started.
func (s *stream) late(in *wire.Batch) bool {
	return in.TimeoutMS != 0 && !time.Now().Before(s.now.Add(time.Duration(in.TimeoutMS)*time.Millisecond))
}

// fill initializes b from a decoded batch.
func (b *streamBatch) fill(s *stream, in *wire.Batch, bytes int) {
	b.stream, b.bytes = s, bytes
	b.in = wire.Operation{ID: in.ID, Settled: in.Settled, SettledOther: in.SettledOther, TimeoutMS: in.TimeoutMS}
	b.Hops, b.MaybeApplied = in.Hops, false
	if len(in.Methods) != 1 || len(b.specs) != 1 || b.specs[0] != s.methodOf(in.Methods[0]) { // the methods differ from those of the previous batch, so look them up
		b.specs, b.known = b.specs[:0], b.known[:0]
		for _, ref := range in.Methods {
			spec := s.methodOf(ref)
			b.specs = append(b.specs, spec)
			if spec != nil {
				b.known = append(b.known, spec.method)
			}
		}
	}
	b.Methods, b.Requests, b.Failed, b.Left = b.known, in.Requests, b.Failed[:0], b.Left[:0]
	b.Origin, b.Deadline = handles.Origin{Shard: in.Shard}, time.Time{}
	b.Session, b.Memo = handles.Session{}, nil
	if in.TimeoutMS != 0 {
		b.Deadline = s.now.Add(time.Duration(in.TimeoutMS) * time.Millisecond)
	}
	_ = s.shardState(in.Shard) // allocates the shard's state
	if in.Number == 0 {
		return
	}
	b.Session.Number = in.Number
	if session := s.session(in.Shard, in.Session); session != nil { // without a session, each write is rejected
		b.Session.ID, b.Session.Settled, b.Session.SettledOther = session.id, in.Settled, in.SettledOther
		b.Memo = &session.memo
	}
}

// methodOf returns the method with the given reference number, or nil if there is none.
func (s *stream) methodOf(ref uint32) *streamMethod {
	if ref < uint32(len(s.methods)) {
		return s.methods[ref]
	}
	return nil
}

// spec returns the method of the command at the given index, or nil if the method is unknown.
func (b *streamBatch) spec(index int) *streamMethod {
	if len(b.specs) == 1 {
		return b.specs[0]
	}
	return b.specs[index]
}

// numberOf returns a command's sequence number in the session, or 0 if the command has no sequence
// number.
func (b *streamBatch) numberOf(index int) uint64 {
	number := b.Session.Number
	if spec := b.spec(index); number == 0 || spec == nil || !spec.method.Write {
		return 0
	}
	if len(b.specs) == 1 {
		return number + uint64(index)
	}
	for _, before := range b.specs[:index] {
		if before != nil && before.method.Write {
			number++
		}
	}
	return number
}

// appendOutcome appends the errors and the indexes of deferred commands after the batch's replies.
// The argument named "first" is the offset at which the replies start.
func (b *streamBatch) appendOutcome(out []byte, first int) []byte {
	if len(out) == first { // all replies are empty
		for range b.Requests {
			var at int
			out, at = wire.BeginReply(out)
			out = wire.End(out, at)
		}
	}
	for _, f := range b.Failed {
		out = wire.AppendBatchError(out, f.Place, f.Err)
	}
	for _, index := range b.Left {
		out = wire.AppendLater(out, index)
	}
	return out
}

// counted records the batch's results in the metrics, except for the successful commands that use
// the batch's first method. It returns the number of those commands, and the caller must record
// those commands.
func (b *streamBatch) counted() (first int) {
	for _, f := range b.Failed {
		b.spec(f.Place).metrics.fail(f.Err.Reason)
	}
	first = len(b.Requests) - len(b.Left) - len(b.Failed)
	if len(b.specs) == 1 {
		return first
	}
	failed, deferred := b.Failed, b.Left
	for index, spec := range b.specs {
		switch {
		case len(failed) > 0 && failed[0].Place == index:
			failed = failed[1:]
		case len(deferred) > 0 && int(deferred[0]) == index:
			deferred = deferred[1:]
		case spec != b.specs[0]:
			spec.metrics.ok.Inc()
			first--
		}
	}
	return first
}

// begins returns the number of deferred commands that this node must start as single operations.
// For a forwarded batch, the forwarding node starts the deferred commands instead.
func (b *streamBatch) begins() int {
	if b.Hops > 0 {
		return 0
	}
	return len(b.Left)
}

// startDeferred starts the deferred commands as single operations. The batch's bytes are charged
// to the last of those operations.
func (s *stream) startDeferred(b *streamBatch) error {
	s.grains.limiter.inFlight.Add(int64(len(b.Left))) // skip the limit check, because these commands were admitted with their batch
	begun := 0
	defer func() { // fails the remaining commands if the stream ends or the backend panics
		for _, index := range b.Left[begun:] {
			s.dismiss(b, index, 0, errCutOff)
		}
	}()
	unknown := false
	for i, index := range b.Left {
		in, bytes := b.in, 0
		in.Request, in.Number = b.Requests[index], b.numberOf(int(index))
		if begun++; i == len(b.Left)-1 {
			bytes = b.bytes
		}
		spec := b.spec(int(index))
		if in.Number != 0 && unknown {
			s.dismiss(b, index, bytes, errUnnumbered)
			continue
		}
		if spec == nil {
			unknown = true
			s.dismiss(b, index, bytes, errNoMethod(s.incoming.Methods[min(int(index), len(b.specs)-1)]))
			continue
		}
		s.admitted = admittedNormal
		if err := s.start(&in, spec, b, index, bytes); err != nil {
			return err
		}
	}
	return nil
}

// errUnnumbered rejects a write that follows a command with an unknown method. The node cannot
// tell whether the unknown command is a write, so the node cannot compute the later sequence
// numbers.
var errUnnumbered = failure.New(failure.Overloaded, "the batch contains a method that this node does not know; retry without that method")

// dismiss fails a command without starting it.
func (s *stream) dismiss(b *streamBatch, index uint32, bytes int, e *failure.Error) {
	s.mu.Lock()
	s.countFinished(nil, false)
	s.mu.Unlock()
	s.reply(b.in.ID, index, bytes, e)
}

// submitBatch copies a batch and submits it to the backend, which calls Completed with the result.
func (s *stream) submitBatch(from *streamBatch) {
	b, ok := s.grains.batches.Get().(*streamBatch)
	if !ok {
		b = new(streamBatch)
		b.Done = b
	}
	done, own, requests, specs, known, failed, deferred, replies := b.Done, b.own[:0], b.Requests[:0], b.specs[:0], b.known[:0], b.Failed[:0], b.Left[:0], b.Replies[:0]
	*b = *from
	b.specs, b.known = append(specs, from.specs...), append(known, from.known...)
	b.Done, b.Methods, b.Failed, b.Left, b.Replies = done, b.known, failed, deferred, replies
	size := 0
	for _, request := range from.Requests {
		size += len(request)
	}
	own = slices.Grow(own, size)
	for _, request := range from.Requests {
		at := len(own)
		own = append(own, request...)
		requests = append(requests, own[at:len(own):len(own)])
	}
	b.own, b.Requests = own, requests
	s.grains.commands.SubmitCommands(&b.Commands)
}

// Completed implements op.Completer.
func (b *streamBatch) Completed(epoch uint64, err error) {
	s := b.stream
	if epoch != 0 {
		b.Origin.Epoch = epoch
	}
	if err != nil {
		b.Replies = b.Replies[:0]
		b.spread(err)
	}
	begins := b.begins()
	answered := len(b.Requests) - begins
	s.grains.limiter.inFlight.Add(int64(begins)) // skip the limit check, because these commands were admitted with their batch
	if answered > 0 {
		b.specs[0].metrics.ok.Add(b.counted())
		s.mu.Lock()
		s.countFinished(nil, false)
		s.origin(&b.Origin)
		s.seal()
		out, start := wire.BeginBatchReply(s.out.replies, b.in.ID)
		s.out.replies = wire.End(b.appendOutcome(append(out, b.Replies...), len(out)), start)
		s.pending -= answered - 1
		s.unsent += answered - 1
		bytes := b.bytes
		if begins > 0 {
			bytes = 0
		}
		s.answered(bytes)
	}
	if answered == 0 {
		s.grains.limiter.leave()
	}
	if begins > 0 {
		b.submitDeferred()
	}
	b.recycle()
}

// spread handles an error that concerns a whole batch. It fails each write with that error, and
// defers the reads so that they are retried individually. If another node owns the shard, spread
// defers all commands.
func (b *streamBatch) spread(err error) {
	e := b.stream.grains.failure(b.stream.frames.Context(), err)
	elsewhere := e.Reason == failure.NotOwner || e.Reason == failure.Moving
	before := slices.Clone(b.Left)
	b.Failed, b.Left = b.Failed[:0], b.Left[:0]
	for index := range b.Requests {
		at := uint32(index)
		if elsewhere || !b.Method(index).Write || slices.Contains(before, at) {
			b.Left = append(b.Left, at)
		} else {
			b.Failed = append(b.Failed, op.CommandFailure{Place: index, Err: e})
		}
	}
}

// submitDeferred is like startDeferred for a batch that went through submitBatch. submitDeferred
// may run on a goroutine other than the reader.
func (b *streamBatch) submitDeferred() {
	var first, last *op.Submission
	for i, index := range b.Left {
		o, refused := b.operation(int(index))
		if o.spec.large {
			o.bytes = streamReply
		}
		if i == len(b.Left)-1 {
			o.bytes = b.bytes
		}
		b.bytes -= o.bytes
		if refused != nil {
			o.Completed(0, refused)
			continue
		}
		if first == nil {
			first = &o.sub
		} else {
			last.Next = &o.sub
		}
		last = &o.sub
	}
	if first != nil {
		b.stream.submitList(first)
	}
}

// operation converts the command at the given index to a single operation.
func (b *streamBatch) operation(index int) (*streamOp, *failure.Error) {
	o, _ := b.spec(index).calls.Get().(*streamOp)
	o.stream, o.id, o.index, o.bytes, o.batched = b.stream, b.in.ID, uint32(index), 0, true
	in := wire.Operation{Request: b.Requests[index]}
	o.passage.MaybeApplied = b.MaybeApplied
	shard, refused := o.decode(&in)
	if refused == nil {
		refused = o.fits(shard, b.Origin.Shard)
	}
	if refused != nil {
		return o, refused
	}
	op := &o.sub.Op
	op.Origin, op.Placed, op.Info = handles.Origin{Shard: shard}, true, b.Info
	o.sub.Deadline = b.Deadline
	if number := b.numberOf(index); number != 0 {
		if b.Session.ID == "" {
			return o, errNoSession(shard)
		}
		op.Session, op.Memo = b.Session, b.Memo
		op.Session.Number = number
	}
	return o, nil
}

// fits returns an error if the operation cannot be part of a batch for the given shard.
func (o *streamOp) fits(shard, batch uint32) *failure.Error {
	switch {
	case shard != batch:
		return failure.New(failure.InvalidField, "key belongs to shard %d, but its batch is for shard %d", shard, batch)
	case o.sub.Op.MayWait():
		return failure.New(failure.InvalidField, "an operation that may wait cannot be part of a batch")
	default:
		return nil
	}
}

// refuse fails all commands of a batch with e.
func (b *streamBatch) refuse(e *failure.Error) {
	b.Left = b.Left[:0]
	for index := range b.Requests {
		b.Failed = append(b.Failed, op.CommandFailure{Place: index, Err: e})
	}
	b.answerUnrun()
}

// answerUnrun sends the reply to a batch in which no command was run.
func (b *streamBatch) answerUnrun() {
	s := b.stream
	s.mu.Lock()
	out, start := wire.BeginBatchReply(s.out.replies, b.in.ID)
	s.out.replies = wire.End(b.appendOutcome(out, len(out)), start)
	s.pending -= len(b.Requests) - 1
	s.unsent += len(b.Requests) - 1
	s.answered(b.bytes)
}

// recycle returns the batch to the pool, unless its buffers are too large to keep.
func (b *streamBatch) recycle() {
	pool := &b.stream.grains.batches
	if cap(b.own) > keptBuffer || cap(b.Replies) > keptBuffer {
		return
	}
	clear(b.Failed)
	b.stream, b.Memo, b.Session = nil, nil, handles.Session{}
	pool.Put(b)
}
