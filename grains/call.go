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

// A call within a process hands over values, not bytes, where both types are flat:
// request and reply then are messages that are encoded only where somebody looks
// into them, such as a stream to another node. All other calls are encoded at
// once, so that caller and grain share nothing.

// call is an operation with its messages, so that one pooled object serves a whole
// call.
type call[Q, A any] struct {
	op      handles.Operation
	request request[Q, A]
	reply   reply[Q, A]
}

// request is a GrainCommand whose request is encoded when it is looked at.
type request[Q, A any] struct {
	quernv1.GrainCommand

	of      *method[Q, A]
	in      Q
	handed  bool   // in holds the request
	scratch []byte // for the encoded request
}

// reply is a GrainReply whose reply is encoded when it is looked at.
type reply[Q, A any] struct {
	quernv1.GrainReply

	of     *method[Q, A]
	out    A
	handed bool // out holds the reply
}

// ProtoReflect implements proto.Message.
func (r *request[Q, A]) ProtoReflect() protoreflect.Message {
	if r.handed && r.Request == nil {
		_ = r.encode(r.in) // was checked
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
		r.Reply, _ = r.of.reply.append([]byte{}, r.out, own(r.of.reply.message != nil)) // was checked
	}
	return r.GrainReply.ProtoReflect()
}

// SizeVT stands before the encoding that vtprotobuf has generated, which uses the
// fields as they are.
func (r *request[Q, A]) SizeVT() int {
	_ = r.ProtoReflect()
	return r.GrainCommand.SizeVT()
}

// SizeVT is as that of the request.
func (r *reply[Q, A]) SizeVT() int {
	_ = r.ProtoReflect()
	return r.GrainReply.SizeVT()
}

// UnmarshalVT decodes what comes from a node, and its reply at once.
func (r *reply[Q, A]) UnmarshalVT(b []byte) error {
	if err := r.UnmarshalVTUnsafe(b); err != nil {
		return err
	}
	out, wrong := r.of.reply.decode(r.Reply, own(r.of.reply.message != nil), false)
	if wrong != nil {
		r.Reply = bytes.Clone(r.Reply) // take says what is wrong
	} else {
		r.Reply, r.out, r.handed = nil, out, true
	}
	return nil
}

// Reset empties the reply. One that was handed over was never decoded, and has no
// unknown fields, whose removal would take as long as a tenth of a turn.
func (r *reply[Q, A]) Reset() {
	if !r.handed {
		r.GrainReply.Reset()
	}
	r.Reply, r.Encoding, r.handed = nil, 0, false
}

// take returns the reply, which is the caller's from now on.
func (r *reply[Q, A]) take() (out A, err error) {
	if r.handed {
		out = r.out
		var none A
		r.out = none
		return out, nil
	}
	return r.of.reply.decode(r.Reply, own(r.of.reply.message != nil), false)
}

// pool hands out the calls of one method.
type pool[Q, A any] struct {
	of *method[Q, A]
	// in and out describe the values behind Q and A. They are nil if calls are encoded.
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

// get returns a call with a copy of the request.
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

// hand copies a flat request.
func (p *pool[Q, A]) hand(r *request[Q, A], in Q) error {
	r.handed = true
	if p.of.request.message == nil {
		r.in = in
		return mistake(p.in.Check(unsafe.Pointer(&r.in)))
	}
	to, from := pointer(&r.in), pointer(&in)
	if from == nil {
		r.in = p.of.request.message()
		return nil
	}
	p.in.Copy(to, from)
	return mistake(p.in.Check(to))
}

// pointer returns the message that a pointer points to.
func pointer[T any](m *T) unsafe.Pointer { return *(*unsafe.Pointer)(unsafe.Pointer(m)) }

// mistake turns an error of package plan into a sentence.
func mistake(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("it has %w", err)
}

// put takes back a call that got a reply or a refusal. After any other error the shard may
// still use its messages.
func (p *pool[Q, A]) put(c *call[Q, A]) { p.free.Put(c) }

// handOver runs a handler on a request that came as a value, and leaves its reply
// as one. It returns false, and has done nothing, where the request was encoded,
// or caller and handler have declared other types. keeps says that the state can
// hold a message: then the handler gets one of its own, and so does the caller.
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
			out = m.ownReply(out) // what the caller gets is the caller's alone
		}
	}
	return true, m.handReply(a, out)
}

// ownReply returns a copy of a message.
func (m *method[Q, A]) ownReply(out A) A {
	own := m.reply.message()
	if at := pointer(&out); at != nil {
		m.calls.out.Copy(pointer(&own), at)
	}
	return own
}

// handReply leaves a reply as a value, which is the caller's from then on.
func (m *method[Q, A]) handReply(a *reply[Q, A], out A) (err error) {
	at := unsafe.Pointer(&out)
	if m.reply.message != nil {
		at = pointer(&out)
	}
	if wrong := m.calls.out.Check(at); wrong != nil {
		return failure.New(failure.HandlerFailed, "the reply of %s has %v; its change was undone", m, wrong)
	}
	if m.calls.out.Bound(at) > m.mostReply() {
		if a.Reply, err = m.reply.append(nil, out, own(m.reply.message != nil)); err != nil {
			return failure.Wrap(err, failure.HandlerFailed, "the reply of %s cannot be written: %v; its change was undone", m, err)
		}
		if size := len(a.Reply); size > m.mostReply() {
			return m.replyTooLarge(size)
		}
	}
	a.out, a.handed = out, true
	return nil
}
