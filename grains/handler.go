package grains

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"unicode/utf8"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
	"github.com/quern-io/quern/internal/values/shape"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type (
	command  = quernv1.GrainCommand
	answer   = quernv1.GrainReply
	encoding = quernv1.Encoding
)

// handler is a method bound to its function, with the state, request and reply types erased.
type handler struct {
	*method

	index    int    // in machine.handlers
	internal bool   // only grains may call the method
	isSwitch bool   // see Part.Switch
	problem  string // the validation error for the function, if any
	// keeps is true if the state could retain a pointer into a request or a reply. These
	// must then not share an allocation with others.
	keeps bool
	// code calls the function of an ordinary handler, and returns the address of the reply. A plain
	// reply is placed in room.
	code func(s *state, t *Turn, in, room unsafe.Pointer) (out unsafe.Pointer, err error)
	// encoded runs an ordinary handler on an encoded request.
	encoded encodedRun
	slow    *slowCode // nil for an ordinary handler
	// query calls the function of a query method, and is nil for all other handlers.
	query func(s *state, q *Query, in unsafe.Pointer) (out unsafe.Pointer, err error)
}

// encodedRun runs an ordinary handler on an encoded request, and encodes the reply.
type encodedRun func(s *state, t *Turn, q *command, a *answer) error

// newHandler returns a handler that has no code yet. handle is the user's function, and role is its
// name in validation errors.
func newHandler(m *method, role string, handle any, missing bool) *handler {
	h := &handler{method: m}
	if missing {
		h.problem = "the " + role + " is nil"
	} else if m.write {
		h.problem = wrapped(handle)
	}
	return h
}

// reportProblems reports the problems of the method and the function.
func (h *handler) reportProblems(site string, report func(site, format string, args ...any)) {
	for _, problem := range h.problems {
		report(site, "%s: %s", h, problem)
	}
	if h.problem != "" {
		report(site, "%s: %s", h, h.problem)
	}
}

// bind binds an ordinary handler to a method. The function named face converts the Turn to the type
// T that the handler takes.
func bind[S, T, Q, A any](m *method, handle func(*S, T, Q) (A, error), face func(*Turn) T) *handler {
	h := newHandler(m, "handler", handle, handle == nil)
	h.setCode(reflect.TypeFor[S](), func(s *state, t *Turn, at, room unsafe.Pointer) (unsafe.Pointer, error) {
		in := load[Q](m.request, at)
		t.begin()
		out, err := handle((*S)(s.value()), face(t), in)
		t.end()
		if !isNil(err) {
			return nil, refused(m, err)
		}
		return place(m.reply, out, room), nil
	})
	return h
}

// setCode makes h an ordinary handler for states of the given type.
func (h *handler) setCode(of reflect.Type, code func(s *state, t *Turn, in, room unsafe.Pointer) (unsafe.Pointer, error)) {
	state := plan.Of(of)
	h.keeps = h.calls.in == nil || state.MayRetain(h.request.plan) || state.MayRetain(h.reply.plan)
	h.code, h.encoded = code, h.runEncoded
}

// run runs an ordinary handler with an encoded request and an encoded reply.
func (h *handler) run(s *state, t *Turn, request, reply proto.Message) error {
	q, a := encodedCommand(request), encodedAnswer(reply)
	if q == nil || a == nil {
		return failure.New(failure.UnknownMethod, "%s does not support request type %T with reply type %T", h, request, reply)
	}
	return h.encoded(s, t, q, a)
}

// runHanded runs the handler on a request that was passed as a value, and passes the reply back as a
// value. Messages are copied in both directions, because the handler and the caller may each keep and
// change theirs.
func (h *handler) runHanded(s *state, t *Turn, request unsafe.Pointer, a *callReply) error {
	if h.request.message {
		request = h.copyMessage(h.request, request, &t.request)
	}
	out, err := h.code(s, t, request, a.room)
	if err != nil {
		return err
	}
	if h.reply.message {
		out = h.copyMessage(h.reply, out, &t.reply)
	}
	return a.hand(h.method, out)
}

// runSent is like runHanded for the request of a message, whose reply is discarded.
func (h *handler) runSent(s *state, t *Turn, request unsafe.Pointer) error {
	if h.request.message {
		request = h.copyMessage(h.request, request, &t.request)
	}
	_, err := h.code(s, t, request, t.reply.of(h.reply))
	return err
}

// copyMessage returns a copy of a flat message, in memory that is never used again.
func (h *handler) copyMessage(c *coder, message unsafe.Pointer, small *room) unsafe.Pointer {
	if message == nil || h.keeps || c.plan.Flat().Size(message) > smallMessage {
		return c.clone(message, nil)
	}
	own := small.message(c)
	c.plan.Move(own, message)
	return own
}

// runEncoded is an encodedRun.
func (h *handler) runEncoded(s *state, t *Turn, q *command, a *answer) error {
	as, err := h.request.form(q.GetEncoding())
	if err != nil {
		return h.invalidRequest(err)
	}
	discardsReply := t.turn.Message
	out, err := h.handle(s, t, q, as)
	if err != nil || discardsReply {
		return err
	}
	return h.writeReply(a, out, h.replyEncoding(q, as))
}

// replyEncoding returns the encoding of the reply to a command whose request has the given encoding.
func (m *method) replyEncoding(q *command, as encoding) encoding {
	if m.binary != nil && q.GetBinaryReply() {
		return asProto
	}
	return as
}

// smallMessage is the size of the largest message that shares an allocation with others, which keep it alive.
const smallMessage = 256

// handle decodes a request and runs the handler. It returns the address of the reply, which is valid
// until t is used again.
func (h *handler) handle(s *state, t *Turn, q *command, as encoding) (unsafe.Pointer, error) {
	in, err := h.takeDecoded(s, t.turn, q)
	if in == nil {
		if h.request.message && !h.keeps && len(q.GetRequest()) <= smallMessage {
			in = t.request.message(h.request)
		} else {
			in = t.request.zero(h.request)
		}
		err = h.accept(s, q, in, as, t.turn.Message)
	}
	if err != nil {
		return nil, err
	}
	if t.turn.Decoded != nil {
		t.turn.Decoded(h.request.box(in))
	}
	return h.code(s, t, in, t.reply.of(h.reply))
}

// writeReply encodes a handler's reply.
func (m *method) writeReply(a *answer, out unsafe.Pointer, as encoding) (err error) {
	a.Encoding = 0
	if as != m.request.own() {
		a.Encoding = as
	}
	a.Reply, err = m.appendReply(a.Reply[:0], out, as)
	return err
}

// replyCoder returns the coder that gives a reply the given encoding, and the address by which that coder knows the reply.
func (m *method) replyCoder(out unsafe.Pointer, as encoding) (*coder, unsafe.Pointer) {
	if m.binary != nil && as == asProto {
		return m.binary, *(*unsafe.Pointer)(out)
	}
	return m.reply, out
}

// appendReply appends the encoding of a handler's reply. It returns nil if it fails.
func (m *method) appendReply(b []byte, out unsafe.Pointer, as encoding) ([]byte, error) {
	c, out := m.replyCoder(out, as)
	all, err := c.append(b, out, as)
	if err != nil {
		return nil, failure.Wrap(err, failure.HandlerFailed, "cannot encode the reply of %s: %v; the change was undone", m, err)
	}
	if size := len(all) - len(b); size > m.maxReply() {
		return nil, m.replyTooLarge(size)
	}
	return all, nil
}

// accept decodes the request with which the handler is about to run into the zero value at the address in. It takes no
// missing or unknown input of a call for zero. The sender of a message cannot correct it, so that gets only the check of
// checkMessage.
func (m *method) accept(s *state, q *command, in unsafe.Pointer, as encoding, isMessage bool) error {
	rules := rulesOf(q, plan.Exact)
	if isMessage {
		rules = rulesOf(q, plan.Lenient)
	}
	complete, err := m.request.decodeRequest(q.GetRequest(), in, as, rules)
	if rules == plan.Lenient && (err != nil || !complete) { // an unknown member also explains an error
		if tooNew := m.checkMessage(q, shape.Request, s.sharedState.dropped); tooNew != nil {
			return tooNew
		}
	}
	switch {
	case err != nil:
		return m.undecodable(q, as, err)
	case complete || rules != plan.Exact:
		return nil
	default:
		return m.checkCall(q, s.sharedState.dropped)
	}
}

// rulesOf returns the given rules, unless the command is strict.
func rulesOf(q *command, usual plan.Rules) plan.Rules {
	if q.GetStrict() {
		return plan.Strict
	}
	return usual
}

// take is like accept, but returns the address of a new value, and the encoding that the caller chose.
func (m *method) take(s *state, q *command, isMessage bool) (in unsafe.Pointer, as encoding, err error) {
	if as, err = m.request.form(q.GetEncoding()); err != nil {
		return nil, as, m.invalidRequest(err)
	}
	in = m.request.empty()
	return in, as, m.accept(s, q, in, as, isMessage)
}

// decode is like take, for a request that is only examined, or that has been stored. It is lenient unless the command is
// strict, so a retry finds its stored result even at a node that would not run it. The room may be nil.
func (m *method) decode(q *command, into *room) (in unsafe.Pointer, as encoding, err error) {
	if as, err = m.request.form(q.GetEncoding()); err != nil {
		return nil, as, m.invalidRequest(err)
	}
	in = into.zero(m.request)
	if _, err = m.request.decodeRequest(q.GetRequest(), in, as, rulesOf(q, plan.Lenient)); err != nil {
		return nil, as, m.undecodable(q, as, err)
	}
	return in, as, nil
}

func (m *method) invalidRequest(err error) error {
	return failure.Wrap(err, failure.InvalidField, "the request of %s is not a valid %s: %v", m, typeName(m.request.goType), err)
}

// undecodable returns the error for a request whose decoding has failed. It explains a request that is not JSON at all.
func (m *method) undecodable(q *command, as encoding, err error) error {
	if as == asJSON && !errors.Is(err, errEmpty) && !json.Valid(q.GetRequest()) {
		err = fmt.Errorf(`it is not JSON; strings and the names of members need double quotes, as in '"text"' or '{"Name":1}' in a shell (%w)`, err)
	}
	return m.invalidRequest(err)
}

// describe returns a command's request as JSON.
func (m *method) describe(q *command) ([]byte, error) {
	in, _, err := m.decode(q, nil)
	if err != nil {
		return nil, err
	}
	return m.request.append(nil, in, asJSON)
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

func (m *method) maxReply() int {
	if m.write {
		return MaxReplyBytes
	}
	return maxReadBytes
}

func (m *method) replyTooLarge(size int) error {
	return failure.New(failure.Limit, "the reply of %s is too large: %d bytes, limit %d; %s", m, size, m.maxReply(), kind.EncodedSizes)
}

// Limits on the size of a handler's error, as returned to the caller.
const (
	maxErrorBytes   = 512
	maxRefusalBytes = 4 << 10
)

// refused converts a handler's error into the error for the caller. Only a refusal is passed through.
// Any other reason, such as NOT_OWNER from an inner call, would mislead the caller, who would take it
// as the reason why the outer call failed.
func refused(m fmt.Stringer, err error) error {
	if e := refusalIn(err); e != nil {
		return checkRefusal(m, e, failure.HandlerFailed)
	}
	hint := " (not a refusal: use failure.Refusal if the handler meant to decline the request)"
	if inner, _ := errors.AsType[*failure.Error](err); inner != nil {
		hint = ""
		if hidden.Of[failure.Error]().Restored(inner) {
			hint = " (the wrapped refusal of another call counts as a failure; return it unwrapped to pass it on)"
		}
	}
	// Omit the cause, so that local and remote callers get the same error.
	return tag.Inherited(err).On(failure.New(failure.HandlerFailed, "%s: %s%s", m, excerpt(err), hint))
}

// refusalIn returns the refusal that a handler's error stands for, or nil if the error is a failure.
// A handler that wraps the error of a call to another grain has not decided to refuse its own call,
// so only the handler's own refusals count if they are wrapped.
func refusalIn(err error) *failure.Error {
	switch e := err.(type) {
	case failure.Refusal:
		return e.Refuse("")
	case *failure.Error:
		if e.Refusal() != "" {
			return e
		}
	}
	e := ownRefusal(err)
	if e != nil && e.Message == "" {
		return hidden.Of[failure.Error]().Restore(e.Refusal(), excerpt(err), tag.Details(e))
	}
	return e
}

// ownRefusal returns the first refusal in the errors' trees that no call has returned, or nil. It
// ignores the cause of a *failure.Error.
func ownRefusal(errs ...error) (found *failure.Error) {
	for _, err := range errs {
		switch e := err.(type) {
		case failure.Refusal:
			found = e.Refuse("")
		case *failure.Error:
			if e != nil && e.Refusal() != "" && !hidden.Of[failure.Error]().Restored(e) {
				found = e
			}
		case interface{ Unwrap() error }:
			found = ownRefusal(e.Unwrap())
		case interface{ Unwrap() []error }:
			found = ownRefusal(e.Unwrap()...)
		}
		if found != nil {
			break
		}
	}
	return found
}

// isNil reports whether a handler's error is nil or a nil *failure.Error.
func isNil(err error) bool {
	e, ok := err.(*failure.Error)
	return err == nil || (ok && e == nil)
}

// excerpt returns an error's text, truncated to maxErrorBytes.
func excerpt(err error) string {
	text := strings.ToValidUTF8(err.Error(), string(utf8.RuneError))
	if len(text) > maxErrorBytes {
		text = strings.ToValidUTF8(text[:maxErrorBytes], "") + "…"
	}
	return text
}

// checkRefusal returns a refusal as its caller gets it, without the fields that are not stored for
// retries. If the refusal is too large to be stored, the result has the given reason instead.
func checkRefusal(m fmt.Stringer, e *failure.Error, tooLarge failure.Reason) error {
	size := len(e.Refusal()) + len(e.Message)
	for name, value := range e.Details() {
		size += len(name) + len(value)
	}
	if size > maxRefusalBytes {
		return failure.New(tooLarge, "the refusal %s of %s is too large: %d bytes, limit %d", e.Refusal(), m, size, maxRefusalBytes)
	}
	received := hidden.Of[failure.Error]().Restore(e.Refusal(), strings.ToValidUTF8(e.Message, string(utf8.RuneError)), e.Details())
	received.RetryAfter = max(e.RetryAfter, 0)
	if e.Cause == nil {
		received.Cause = e // a caller in this process may test for the handler's own value
	}
	return received
}
