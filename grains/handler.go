package grains

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/plan"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type (
	command  = quernv1.GrainCommand
	answer   = quernv1.GrainReply
	encoding = quernv1.Encoding
)

// carrier is a request that was passed as a Go value.
type carrier interface {
	method() string
	// encoded returns the command with its request encoded.
	encoded() *command
}

func (r *request[Q, A]) method() string { return r.of.name }

func (r *request[Q, A]) encoded() *command {
	_ = r.ProtoReflect()
	return &r.GrainCommand
}

// plain returns the GrainReply that holds the encoded reply.
func (r *reply[Q, A]) plain() *answer { return &r.GrainReply }

// encodedCommand returns m as a GrainCommand with an encoded request, or nil if m is not a
// command.
func encodedCommand(m proto.Message) *command {
	if c, ok := m.(carrier); ok {
		return c.encoded()
	}
	q, _ := m.(*command)
	return q
}

func encodedAnswer(m proto.Message) *answer {
	if r, ok := m.(interface{ plain() *answer }); ok {
		return r.plain()
	}
	a, _ := m.(*answer)
	return a
}

// newHandler returns a handler whose fields "direct", "encoded" and "slow" are left for the caller
// to set. The argument "handle" is the user's function.
func newHandler[S, Q, A any](m *method[Q, A], handle any, none bool) *handler[S] {
	h := &handler[S]{declaration: &m.declaration, messages: m.request.message != nil, problems: slices.Clone(m.problems)}
	h.losses = slices.Concat(m.request.plan.Losses(), m.reply.plan.Losses())
	if none {
		h.problems = append(h.problems, "the handler is nil")
		return h
	}
	if name := wrapped(handle); m.write && name != "" {
		h.problems = append(h.problems, name)
	}
	h.describe = func(q *command) ([]byte, error) {
		in, _, err := m.decode(q, nil)
		if err != nil {
			return nil, err
		}
		return m.request.append(nil, in, asJSON)
	}
	h.canonical = m.canonical
	h.recode = func(b []byte, from, to encoding) ([]byte, error) {
		out, err := m.reply.decode(b, from, false)
		if err != nil {
			return nil, err
		}
		return m.reply.append(nil, out, to)
	}
	return h
}

// bind binds a handler to a method. The function named face converts the Turn to the type T that
// the handler takes.
func bind[S, T, Q, A any](m *method[Q, A], handle func(*S, T, Q) (A, error), face func(*Turn) T) *handler[S] {
	h := newHandler[S](m, handle, handle == nil)
	state := plan.Of(reflect.TypeFor[S]())
	h.keeps = m.calls.in == nil || state.MayRetain(m.request.plan) || state.MayRetain(m.reply.plan)
	if m.calls.in != nil {
		h.direct = func(s *S, t *Turn, command, answer proto.Message) (bool, error) {
			return handOver(m, handle, s, t, face, command, answer, h.keeps || len(t.access.kept) > 0) // a rerun needs the request unchanged
		}
	}
	h.encoded = func(s *S, t *Turn, q *command, a *answer) error {
		var into *Turn
		if !h.keeps && t.turn.Decoded == nil {
			into = t
		}
		in, as, err := m.decode(q, into)
		if err != nil {
			return err
		}
		if t.turn.Decoded != nil {
			t.turn.Decoded(in)
		}
		t.begin()
		out, err := handle(s, face(t), in)
		t.end()
		if err != nil {
			if err = refused(m, err); err != nil {
				return err
			}
		}
		return m.writeReply(a, out, as)
	}
	return h
}

// writeReply encodes a handler's reply.
func (m *method[Q, A]) writeReply(a *answer, out A, as encoding) (err error) {
	if a.Reply, err = m.reply.append(a.Reply[:0], out, as); err != nil {
		return failure.Wrap(err, failure.HandlerFailed, "cannot encode the reply of %s: %v; the change was undone", m, err)
	}
	if a.Encoding = 0; as != own(m.request.message != nil) {
		a.Encoding = as
	}
	if size := len(a.GetReply()); size > m.maxReply() {
		return m.replyTooLarge(size)
	}
	return nil
}

// decode returns the request of a command and the encoding that the caller chose. If t is not nil,
// a flat protobuf request is decoded into a message that t reuses from one handler to the next.
func (m *method[Q, A]) decode(q *command, t *Turn) (in Q, as encoding, err error) {
	as, err = form(m.request.message != nil, q.GetEncoding())
	switch {
	case err != nil:
	case t == nil || m.calls.in == nil || m.request.message == nil:
		in, err = m.request.decode(q.GetRequest(), as, q.GetStrict())
	default:
		var lent bool
		if in, lent = t.lent.(Q); lent {
			m.request.reset(in)
		} else {
			in = m.request.message()
			t.lent = in
		}
		err = m.request.decodeInto(q.GetRequest(), in, as, q.GetStrict())
	}
	if err != nil {
		return in, as, failure.Wrap(err, failure.InvalidField, "the request of %s is not a valid %s: %v", m, typeName(reflect.TypeFor[Q]()), err)
	}
	return in, as, nil
}

// checkMembers returns an error if a field of the request type appears to have been renamed since
// the message was sent. Decoding would leave that field zero, and nobody would notice, because no
// caller waits for a message's reply.
func (d *declaration) checkMembers(q *command) error {
	if d.members == nil || q == nil {
		return nil
	}
	if unknown, missing := d.members.Renamed(q.GetRequest()); unknown != "" {
		return failure.New(failure.HandlerFailed, "the request of %s has the unknown field %.100s and lacks %s; if the field was renamed, keep its old name in a json tag",
			d, unknown, missing)
	}
	return nil
}

// typeName returns the name by which callers know a type.
func typeName(t reflect.Type) string {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if m, ok := reflect.TypeAssert[proto.Message](reflect.New(t)); ok {
		return string(m.ProtoReflect().Descriptor().FullName())
	}
	if t.Name() != "" {
		return t.Name()
	}
	return t.String()
}

func (m *method[Q, A]) maxReply() int {
	if m.write {
		return MaxReplyBytes
	}
	return maxReadBytes
}

func (m *method[Q, A]) replyTooLarge(size int) error {
	return failure.New(failure.Limit, "the reply of %s is too large: %d bytes, limit %d", m, size, m.maxReply())
}

// Limits on the size of a handler's error, as returned to the caller.
const (
	maxErrorBytes   = 512
	maxRefusalBytes = 4 << 10
)

// refused converts a handler's error into the error for the caller. The result is nil if the
// handler returned a nil *failure.Error. Only a refusal is passed through. Any other reason, such
// as NOT_OWNER from an inner call, would mislead the caller, who would take that reason as the
// reason why the outer call failed.
func refused(m fmt.Stringer, err error) error {
	switch e := err.(type) { //nolint:errorlint // a wrapped refusal came from another grain
	case failure.Refusal:
		return checkRefusal(m, e.Refuse(""))
	case *failure.Error:
		if e == nil {
			return nil
		}
		if e.Refusal() != "" {
			return checkRefusal(m, e)
		}
	}
	hint := " (not a refusal: use failure.Refusal if the handler meant to decline the request)"
	inner, foreign := errors.AsType[*failure.Error](err)
	_, bare := errors.AsType[failure.Refusal](err)
	switch {
	case bare || foreign && inner.Refusal() != "":
		hint = " (a wrapped refusal counts as a failure; return it unwrapped)"
	case foreign:
		hint = ""
	}
	return failure.New(failure.HandlerFailed, "%s: %s%s", m, excerpt(err), hint) // omit the cause, so that local and remote callers get the same error
}

// isNil reports whether a handler's error is nil or a nil *failure.Error.
func isNil(err error) bool {
	e, ok := err.(*failure.Error) //nolint:errorlint // as in refused
	return err == nil || ok && e == nil
}

// excerpt returns an error's text, truncated to maxErrorBytes.
func excerpt(err error) string {
	text := strings.ToValidUTF8(err.Error(), string(utf8.RuneError))
	if len(text) > maxErrorBytes {
		text = strings.ToValidUTF8(text[:maxErrorBytes], "") + "…"
	}
	return text
}

// checkRefusal enforces the size limit on a refusal, which is stored for retries, and strips the
// fields that are not stored.
func checkRefusal(m fmt.Stringer, e *failure.Error) error {
	size := len(e.Refusal()) + len(e.Message)
	for name, value := range e.Details() {
		size += len(name) + len(value)
	}
	if size > maxRefusalBytes {
		return failure.New(failure.HandlerFailed, "the refusal %s of %s is too large: %d bytes, limit %d", e.Refusal(), m, size, maxRefusalBytes)
	}
	if e.Cause == nil && e.RetryAfter == 0 && e.Owner == nil {
		return e
	}
	own := e.Refusal().Refuse("%s", e.Message)
	for name, value := range e.Details() {
		own = own.With(name, value)
	}
	return own
}
