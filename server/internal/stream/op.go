package stream

import (
	"context"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/VictoriaMetrics/metrics"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
)

// Method describes a method that can be called on a stream.
type Method struct {
	method    *handles.Method
	need      *access.Need
	audit     *access.Audit // nil if the calls are not logged
	metrics   *admit.Metrics
	large     bool      // the method's replies can be large
	onlyReads bool      // see admit.OnlyReads
	calls     sync.Pool // holds *operation values
	// newRequest returns an empty request.
	newRequest func() proto.Message
}

// operation is one operation on a stream, together with its request and reply messages.
type operation struct {
	submission

	spec  *Method
	in    admit.Keyed
	once  interface{ GetIdempotencyKey() string } // nil for reads
	reset interface{ Reset() }
	span  tracing.Span
	use
}

// use holds the fields of an operation that are zero while it is in its pool.
type use struct {
	stream   *stream
	id       uint64
	index    uint32 // position in the batch, if id identifies a batch
	batched  bool   // came from a batch, so the limiter never counts it as a waiting call
	reserved bool   // counted in deferredOps.large
	expected bool   // the reader has reserved room for the reply
	waits    bool   // registered in the stream's waits
	bytes    int
	passage  invoke.Passage
	// revocable is set only for polls and for operations that wait for a lock, and only if there is
	// an access file.
	revocable *revocable
}

// Message is a pointer to a message of type M.
type Message[M any] interface {
	*M
	proto.Message
	Reset()
}

// NewMethod returns the Method for m, with request type Q and reply type R.
func NewMethod[Q, R any, PQ Message[Q], PR Message[R]](m *handles.Method, set *metrics.Set) *Method {
	spec := &Method{method: m, need: access.NeedOf(m.Procedure), metrics: admit.NewMetrics(set, "stream", m)}
	spec.audit, spec.onlyReads = access.AuditOf(m.Procedure), admit.OnlyReads(m)
	if m == op.Hold { // see operation.decode
		spec.need = access.Forwarded
	}
	spec.newRequest = func() proto.Message { return PQ(new(Q)) }
	switch any(PR(new(R))).(type) {
	case interface{ GetValue() []byte }, interface{ GetHolders() []*quernv1.LockHolder }, interface{ GetReply() []byte }:
		spec.large = true
	}
	spec.calls.New = func() any {
		c := new(struct {
			operation
			request Q
			reply   R
		})
		o := &c.operation
		o.spec = spec
		o.reset = PR(&c.reply)
		o.done = o
		o.op = handles.Operation{Method: m, Request: PQ(&c.request), Reply: PR(&c.reply), Passage: &o.passage}
		o.in, _ = o.op.Request.(admit.Keyed)
		o.once, _ = o.op.Request.(interface{ GetIdempotencyKey() string })
		return o
	}
	return spec
}

// Operations implements wire.RequestVisitor. It rejects a frame with more operations than the
// window allows. Such a frame always violates the window, because the client cannot have received
// any replies to the frame before sending the frame. Operations that may wait do not count against
// the window, so the check is skipped if the stream has registered a method that may wait.
func (s *stream) Operations(n int) error {
	if n > s.most && !s.mayWait {
		return errOverWindow
	}
	return nil
}

// Operation implements wire.RequestVisitor. It starts an operation, whose result is passed to
// operation.Completed.
func (s *stream) Operation(in *wire.Operation) error {
	if in.ID == 0 {
		return failure.New(failure.InvalidField, "operation has no ID")
	}
	if refused := s.begin(len(in.Request)); refused != nil {
		return refused
	}
	spec := s.methodOf(in.Method)
	if spec == nil {
		s.reply(in.ID, len(in.Request), errNoMethod(in.Method))
		return nil
	}
	refused := s.admit(spec.method.Waits)
	if refused != nil && spec.method == op.Hold { // transactions must be able to end
		refused = s.service.limiter.EnterReserved()
	}
	if refused != nil {
		s.countFailed(spec, in.Hops, refused.Reason)
		s.reply(in.ID, len(in.Request), refused)
		return nil
	}
	s.reuse(in.ID)
	return s.start(in, spec)
}

// start submits an operation that has been admitted.
func (s *stream) start(in *wire.Operation, spec *Method) error {
	o, _ := spec.calls.Get().(*operation)
	o.stream = s
	o.id = in.ID
	o.bytes = len(in.Request)
	o.deadline = s.deadline(in.TimeoutMS)
	refused := ErrCutOff
	defer func() { // also if prepare panics
		if refused != nil {
			o.Completed(0, refused)
		}
	}()
	switch refused = o.prepare(in); {
	case refused != nil:
	case o.op.MayWait() || o.isQuery():
		return s.beginWait(o)
	case o.reservesAtStart() && !s.expect(o):
		refused = ErrCutOff
		return errEnded
	default:
		s.submit(&o.submission)
	}
	return nil
}

// reservesAtStart reports whether the operation needs room for its reply before it starts. An intercepted
// operation needs it only once it has been allowed, so that an interceptor which blocks takes no room.
func (o *operation) reservesAtStart() bool {
	return o.spec.large && !o.stream.service.intercepts(o.passage.Hops)
}

// deadline returns the time by which the operation must have had its turn, or zero if the
// operation has no timeout.
func (s *stream) deadline(timeoutMS uint32) time.Time {
	if timeoutMS == 0 {
		return time.Time{}
	}
	return s.now.Add(time.Duration(timeoutMS) * time.Millisecond)
}

// prepare decodes, authorizes and validates the operation.
func (o *operation) prepare(in *wire.Operation) *failure.Error {
	o.passage.Hops = in.Hops
	if in.Hops > 0 && !o.stream.fromNode {
		return o.stream.service.control.NotNode()
	}
	if in.Hops > 0 {
		o.op.KeptFor = in.KeptFor
	}
	shard, refused := o.decode(in.Request)
	if refused != nil {
		return refused
	}
	if o.stream.who != nil && access.HasReadGuard(o.spec.need, o.op.Request) {
		o.passage.Request = nil // the check may drop a guard
	}
	if refused = o.stream.check(o.spec.need, o.op.Request); refused != nil {
		o.op.Info = o.stream.user() // for the audit trail
		return refused
	}
	if o.op.Info, refused = o.stream.infoOf(in.Info); refused != nil {
		return refused
	}
	// The reply tells the forwarding node whether a handler has read the caller. Any forwarded call may
	// come from a slow handler, whose calls do not name its grain if it passes the node as the invoker.
	if in.Hops > 0 && o.spec.method != invoke.GrainPoll {
		o.op.Info = o.op.Info.Tracked()
	}
	if tracing.Carried(o.op.Info) {
		o.startSpan()
	}
	o.op.Origin.Shard, o.op.Placed = shard, true
	_ = o.stream.shardState(shard) // allocates the shard's state
	if in.Number == 0 {
		return nil
	}
	session, refused := o.stream.session(shard, in.Session)
	if refused != nil {
		return refused
	}
	o.setSession(session, invoke.Session{
		Number: in.Number, Settled: in.Settled, Waits: o.op.MayWait(), SettledOther: in.SettledOther, SettledAhead: in.SettledAhead,
	})
	return nil
}

// decode decodes the request and returns the operation's shard.
func (o *operation) decode(request []byte) (shard uint32, refused *failure.Error) {
	if o.spec.method == op.Hold && o.passage.Hops == 0 { // only a node may claim hops
		return 0, failure.New(failure.Denied, "only nodes may send the steps of a transaction")
	}
	if err := unmarshal(request, o.op.Request); err != nil {
		return 0, errUndecodable(err)
	}
	o.passage.Request = request
	if o.spec.method.Waits {
		o.op.Request.ProtoReflect().SetUnknown(nil) // drop unknown fields, because the request may be retained for a long time
	}
	if o.in != nil {
		o.op.Key = o.in.GetKey()
	}
	if o.once != nil {
		o.op.IdempotencyKey = o.once.GetIdempotencyKey()
	}
	return o.stream.shardOf(o.op.Request, o.op.Key), nil
}

// unmarshal decodes a client's request. The generated decoders are faster than package proto, but
// they do not validate UTF-8, so they get only requests that consist of ASCII.
func unmarshal(b []byte, request proto.Message) error {
	ascii := !slices.ContainsFunc(b, func(c byte) bool { return c >= utf8.RuneSelf })
	if ascii && codec.Unmarshal(b, request) == nil {
		return nil
	}
	return proto.Unmarshal(b, request)
}

// shardOf returns the shard of an operation. The shard also determines the session to which the
// operation's sequence number belongs. A bulk operation has the shard of its first key.
func (s *stream) shardOf(request proto.Message, key string) uint32 {
	if many, ok := request.(interface{ GetKeys() []string }); ok && len(many.GetKeys()) > 0 {
		key = many.GetKeys()[0]
	}
	return keyspace.Shard(key, s.service.backend.Shards())
}

// Completed implements op.Completer.
func (o *operation) Completed(epoch uint64, err error) {
	retried, err := o.stream.again(&o.submission, o, err)
	if retried {
		return
	}
	o.op.Origin.Epoch = epoch
	o.answer(o.revocable.ended(err))
}

// countFailed counts a failed call, which the given number of nodes have forwarded.
func (s *stream) countFailed(of *Method, hops uint32, reason failure.Reason) {
	of.metrics.Fail(reason)
	if hops == 0 {
		s.service.control.ReportFailure(of.method, reason)
	}
}

// cancelLead is how long before a call's deadline the cancellation can arrive that its client has sent at that deadline.
const cancelLead = 20 * time.Millisecond

// reportTimeout reports the missed deadlines that countFailed does not: that of a call which has succeeded after its
// client has stopped waiting, and that of a slow handler, which travels like a call that may wait. e is nil after a success.
func (o *operation) reportTimeout(e *failure.Error) {
	control, left := o.stream.service.control, time.Until(o.deadline)
	missed := e == nil && left < 0
	switch {
	case !o.waits && missed:
		control.ReportFailure(o.spec.method, failure.DeadlineExceeded)
	case o.waits && invoke.IsSlow(o.spec.method, o.op.Request, control.Waits):
		if missed || (e != nil && left < cancelLead && (e.Reason == failure.DeadlineExceeded || e.Reason == failure.Canceled)) {
			control.ReportFailure(invoke.GrainWrite, failure.DeadlineExceeded)
		}
	}
}

// answer appends the operation's reply or error to the stream's buffers.
func (o *operation) answer(err error) {
	s := o.stream
	if o.span.Started() {
		o.span.Answered(o.op.Origin, err)
		o.span = tracing.Span{}
	}
	var e *failure.Error
	succeeded := o.spec.metrics
	if err != nil {
		e = s.failure(err)
		s.countFailed(o.spec, o.passage.Hops, e.Reason)
		succeeded = nil
	}
	if !o.deadline.IsZero() && o.passage.Hops == 0 {
		o.reportTimeout(e)
	}
	if audit := s.auditOf(o.spec, o.op.Request); audit != nil {
		o.audit(audit, e)
	}
	s.mu.Lock()
	poll := o.waits && o.spec.method == invoke.GrainPoll
	if !poll {
		s.countFinished(succeeded, o.spec.method.Waits && !o.batched)
	} else if e == nil { // the poll has left the limiter in beginWait
		succeeded.OK.Inc()
	}
	s.origin(&o.op.Origin)
	start := len(s.out.replies)
	deferred := e == nil && poll && s.deferPoll(o)
	size := 0
	if e == nil && !deferred {
		size = o.replySize()
		e = o.reserveReply(size)
		if e != nil && e != errQueryReply { // the client hides that error
			s.countFailed(o.spec, o.passage.Hops, e.Reason)
		}
	}
	if e == nil && !deferred {
		s.seal(size + replyHeader)
		start = len(s.out.replies)
		s.out.replies = grow(s.out.replies, size+replyHeader)
		var encodeErr error
		if raw := o.passage.Reply; raw != nil {
			s.out.replies = wire.AppendRawReply(s.out.replies, o.id, o.index, raw)
		} else if s.out.replies, encodeErr = wire.AppendSizedReply(s.out.replies, o.id, o.index, o.op.Reply, size); encodeErr != nil {
			e = failure.Wrap(encodeErr, failure.Internal, "cannot encode reply")
		}
	}
	if e != nil {
		s.out.replies = wire.AppendFailure(s.out.replies, o.id, o.index, e)
	}
	if !poll && o.op.Info.Observed() {
		s.out.replies = wire.MarkPersonal(s.out.replies, start)
	}
	if o.reserved {
		s.deferred.large--
	}
	bytes := o.bytes
	if o.waits {
		s.endWait(o)
		bytes = 0
	}
	o.recycle()
	s.answered(bytes)
}

// replyHeader is at least what a frame needs for a single operation, besides its reply.
const replyHeader = 32

// frameReplies is the size of a full frame. Clients limit the size of the messages that they read, and a buffer of this size can
// be shared; see grow.
const frameReplies = 256 << 10

// seal finishes the current frame if that has no room for a reply of the given size. Callers seal just before they
// append a reply, so that s.out is never empty while sealed frames are waiting. s.mu must be held.
func (s *stream) seal(size int) {
	if len(s.out.replies) > 0 && len(s.out.replies)+size > frameReplies {
		s.sealed = append(s.sealed, s.out.take(nil))
		s.out.replies = grow(s.out.replies, frameReplies) // growing in steps would copy the replies
	}
}

// buffered returns the size of the sealed frames and the next frame. s.mu must be held.
func (s *stream) buffered() int {
	n := s.out.len()
	for _, b := range s.sealed {
		n += len(b)
	}
	return n
}

// recycle returns the operation to its pool. The request is not reset, because decoding the next
// request overwrites the old contents.
func (o *operation) recycle() {
	o.reset.Reset()
	op := &o.op
	op.Key = ""
	op.IdempotencyKey = ""
	op.KeptFor = ""
	o.session = nil
	op.Session = invoke.Session{}
	op.Memo = nil
	op.Origin, op.Info = handles.Origin{}, nil
	o.use = use{}
	o.spec.calls.Put(o)
}

// ErrCutOff is the error for operations that were never started because the reader panicked or the
// stream ended.
var ErrCutOff = failure.New(failure.Internal, "internal error; the operation was aborted before it started")

func errUndecodable(err error) *failure.Error {
	return failure.New(failure.InvalidField, "cannot decode request: %v", err)
}

func errNoSession(shard uint32) *failure.Error {
	return failure.New(failure.SessionExpired, "the stream has no session for shard %d", shard)
}

// errUnmarkedSession refuses the operations of a client that does not mark its repeated tries. A shard stores no refusal of
// an unmarked try, so a delayed copy could be applied after the client has reported the refusal.
//
// The stream goes on, because another node may forward such a session among others. The reason is not one of
// wire.Recorded, because an earlier try may have been applied by a node of the previous release.
var errUnmarkedSession = failure.New(failure.UnknownMethod,
	"the client is too old: its session lacks marks_resent; build the client with Quern 0.10.0 or later")

func errNoMethod(ref uint32) *failure.Error {
	return failure.New(failure.UnknownMethod, "method reference %d of this stream does not name a method of this node", ref)
}

// reply fails an operation that was not started.
func (s *stream) reply(id uint64, bytes int, e *failure.Error) {
	s.mu.Lock()
	s.out.replies = wire.AppendFailure(s.out.replies, id, 0, e)
	s.answered(bytes)
}

// startSpan starts the span of a stream's operation that carries a trace context. A node without a
// tracer passes the context on unchanged.
func (o *operation) startSpan() {
	switch op, tracer := &o.op, o.stream.service.control.Tracer; {
	case op.Method == invoke.GrainPoll:
		op.Info = tracing.Without(op.Info)
	case tracer != nil && !tracing.Unsampled(op.Info):
		o.span, op.Info = tracer.Serve(context.Background(), op.Info, op.Method, op.Request)
	}
}
