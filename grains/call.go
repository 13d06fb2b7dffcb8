package grains

import (
	"bytes"
	"fmt"
	"sync"
	"unsafe"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/plan"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A type is flat if it has only numbers, booleans and strings. If both the request type and the
// reply type are flat, an in-process call passes values instead of bytes. The request and the
// reply are then encoded only if something inspects the two values as protobuf messages, as a
// stream to another node does. All other calls are encoded immediately, so that the caller and the
// grain share no memory.

// call bundles an operation with its request and reply, so that a call needs only one pooled
// object.
type call[Q, A any] struct {
	op      handles.Operation
	request request[Q, A]
	reply   reply[Q, A]
}

// request is a GrainCommand whose request is encoded on demand.
type request[Q, A any] struct {
	quernv1.GrainCommand

	of      *method[Q, A]
	in      Q
	handed  bool   // true if the request is held as a Go value rather than encoded
	scratch []byte // buffer for the encoded request
}

// reply is a GrainReply whose reply is encoded on demand.
type reply[Q, A any] struct {
	quernv1.GrainReply

	of     *method[Q, A]
	out    A
	handed bool // true if the reply is held as a Go value rather than encoded
}

// ProtoReflect implements proto.Message.
func (r *request[Q, A]) ProtoReflect() protoreflect.Message {
	if r.handed && r.Request == nil {
		_ = r.encode(r.in) // pool.hand has already validated the request
	}
	return r.GrainCommand.ProtoReflect()
}

func (r *request[Q, A]) encode(in Q) (err error) {
	if r.scratch == nil {
		r.scratch = []byte{}
	}
	r.scratch, err = r.of.request.append(r.scratch[:0], in, own(r.of.request.message != nil))
	r.Request = r.scratch
	return err
}

// ProtoReflect implements proto.Message.
func (r *reply[Q, A]) ProtoReflect() protoreflect.Message {
	if r.handed && r.Reply == nil {
		r.Reply, _ = r.of.reply.append([]byte{}, r.out, own(r.of.reply.message != nil)) // already validated
	}
	return r.GrainReply.ProtoReflect()
}

// SizeVT encodes the request before calling the SizeVT that vtprotobuf generated, because the
// generated code reads the fields directly.
func (r *request[Q, A]) SizeVT() int {
	_ = r.ProtoReflect()
	return r.GrainCommand.SizeVT()
}

// SizeVT is like request.SizeVT.
func (r *reply[Q, A]) SizeVT() int {
	_ = r.ProtoReflect()
	return r.GrainReply.SizeVT()
}

// UnmarshalVT decodes a GrainReply from a node, and immediately decodes the reply inside the
// GrainReply.
func (r *reply[Q, A]) UnmarshalVT(b []byte) error {
	if err := r.UnmarshalVTUnsafe(b); err != nil {
		return err
	}
	out, wrong := r.of.reply.decode(r.Reply, own(r.of.reply.message != nil), false)
	if wrong != nil {
		r.Reply = bytes.Clone(r.Reply) // reply.take will report the error
	} else {
		r.Reply, r.out, r.handed = nil, out, true
	}
	return nil
}

// Reset clears the reply. A reply that was passed as a value was never decoded and has no unknown
// fields, so Reset skips GrainReply.Reset, which would add about 10% to the time of a turn.
func (r *reply[Q, A]) Reset() {
	if !r.handed {
		r.GrainReply.Reset()
	}
	r.Reply, r.Encoding, r.handed = nil, 0, false
}

// take returns the reply and transfers ownership of the reply to the caller.
func (r *reply[Q, A]) take() (out A, err error) {
	if r.handed {
		out = r.out
		var none A
		r.out = none
		return out, nil
	}
	return r.of.reply.decode(r.Reply, own(r.of.reply.message != nil), false)
}

// pool recycles the calls of one method.
type pool[Q, A any] struct {
	of *method[Q, A]
	// These fields describe the flat types of the request (Q) and the reply (A). The fields are
	// nil if calls are encoded.
	in, out *plan.Flat
	free    sync.Pool
	op      *handles.Method
}

func (p *pool[Q, A]) init(of *method[Q, A]) {
	p.of, p.op = of, handles.GrainRead
	if of.write {
		p.op = handles.GrainWrite
	}
	in, out := of.request.plan.Flat(), of.reply.plan.Flat()
	if in != nil && out != nil {
		p.in, p.out = in, out
	}
}

// get returns a call that holds a copy of the request.
func (p *pool[Q, A]) get(key, once string, guard *handles.Guard, in Q) (*call[Q, A], error) {
	c, _ := p.free.Get().(*call[Q, A])
	if c == nil {
		c = new(call[Q, A])
		c.op.Method, c.op.Request, c.op.Reply = p.op, &c.request, &c.reply
		c.request.of, c.reply.of = p.of, p.of
		c.request.Kind, c.request.Method = string(p.of.kind), p.of.name
		c.request.Encoding = own(p.of.request.message != nil)
		if p.in != nil && p.of.request.message != nil {
			c.request.in = p.of.request.message()
		}
	}
	c.op.Key, c.op.IdempotencyKey, c.op.Origin, c.op.Err = key, once, handles.Origin{}, nil
	c.request.Key, c.request.IdempotencyKey, c.request.Guard, c.request.Request = key, once, nil, nil
	if guard != nil {
		c.request.Guard = &quernv1.Guard{Lock: guard.Lock, Token: guard.Token}
	}
	c.reply.Reset()
	if p.in == nil {
		return c, c.request.encode(in)
	}
	return c, p.hand(&c.request, in)
}

// hand copies a flat request into r and validates the request.
func (p *pool[Q, A]) hand(r *request[Q, A], in Q) error {
	r.handed = true
	if p.of.request.message == nil {
		r.in = in
		return describeInvalid(p.in.Check(unsafe.Pointer(&r.in)))
	}
	to, from := pointer(&r.in), pointer(&in)
	if from == nil {
		r.in = p.of.request.message()
		return nil
	}
	p.in.Copy(to, from)
	return describeInvalid(p.in.Check(to))
}

// pointer returns *m, which must be a pointer to a message, as an unsafe.Pointer.
func pointer[T any](m *T) unsafe.Pointer { return *(*unsafe.Pointer)(unsafe.Pointer(m)) }

// describeInvalid turns an error from package plan, which is a noun phrase, into a sentence.
func describeInvalid(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("it has %w", err)
}

// put recycles a call that got a reply or a refusal. After any other error the shard may still be
// using the call's request and reply.
func (p *pool[Q, A]) put(c *call[Q, A]) { p.free.Put(c) }

// handOver runs a handler on a request that was passed as a value, and passes the reply back as a
// value. handOver does nothing and returns false if the request was encoded, or if the caller and
// the handler declared different types. The argument named keeps is true if the state could retain
// a pointer into a message. In that case the handler gets its own copy of the request, and the
// caller gets its own copy of the reply.
func handOver[S, T, Q, A any](m *method[Q, A], run func(*S, T, Q) (A, error), s *S, t *Turn, face func(*Turn) T, command, answer proto.Message, keeps bool) (done bool, err error) {
	q, ok := command.(*request[Q, A])
	a, okay := answer.(*reply[Q, A])
	if !ok || !okay || !q.handed {
		return false, nil
	}
	in := q.in
	if keeps && m.request.message != nil {
		in = m.request.message()
		m.calls.in.Copy(pointer(&in), pointer(&q.in))
	}
	t.begin()
	out, err := run(s, face(t), in)
	t.end()
	if err != nil {
		if err = refused(m, err); err != nil {
			return true, err
		}
	}
	if m.reply.message != nil {
		if at := pointer(&out); keeps || at == nil || at == unsafe.Pointer(s) || at == pointer(&q.in) {
			out = m.ownReply(out) // the caller must not share the reply with the grain
		}
	}
	return true, m.handReply(a, out)
}

// ownReply returns a copy of a protobuf reply.
func (m *method[Q, A]) ownReply(out A) A {
	own := m.reply.message()
	if at := pointer(&out); at != nil {
		m.calls.out.Copy(pointer(&own), at)
	}
	return own
}

// handReply validates a reply and passes it to the caller as a value, which the caller then owns.
func (m *method[Q, A]) handReply(a *reply[Q, A], out A) (err error) {
	at := unsafe.Pointer(&out)
	if m.reply.message != nil {
		at = pointer(&out)
	}
	if wrong := m.calls.out.Check(at); wrong != nil {
		return failure.New(failure.HandlerFailed, "the reply of %s has %v; the change was undone", m, wrong)
	}
	if m.calls.out.Bound(at) > m.maxReply() {
		if a.Reply, err = m.reply.append(nil, out, own(m.reply.message != nil)); err != nil {
			return failure.Wrap(err, failure.HandlerFailed, "cannot encode the reply of %s: %v; the change was undone", m, err)
		}
		if size := len(a.Reply); size > m.maxReply() {
			return m.replyTooLarge(size)
		}
	}
	a.out, a.handed = out, true
	return nil
}
