package grains

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"reflect"
	"slices"
	"strings"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/flat"
	"github.com/quern-io/quern/internal/kind"
)

// The limits of a kind's states and replies.
const (
	// MaxStateBytes is the largest state of a grain, encoded.
	MaxStateBytes = 1 << 20
	// MaxReplyBytes is the largest reply of a write, encoded; that of a read may
	// have 1 MiB.
	MaxReplyBytes = 64 << 10

	maxReadBytes = 1 << 20
	largeState   = 64 << 10 // is told to the log
	// maxEscape is how much longer text can be in JSON, with room for the rest. What
	// is shorter than a bound by this factor need not be encoded to be measured.
	maxEscape = 8
)

// stateForm describes how states of a type are encoded, copied and compared.
type stateForm[S any] struct {
	message bool
	// layout is that of a flat state. One that is not flat is encoded before and
	// after each write, to undo it and to see what has changed.
	layout   *flat.Layout
	typ      uint32 // see typeHash
	mistakes []string
}

func newStateForm[S any]() stateForm[S] {
	t := reflect.TypeFor[S]()
	if t.Kind() == reflect.Pointer {
		return stateForm[S]{mistakes: []string{fmt.Sprintf("%v is a pointer, to which changes would be lost; use %v", t, t.Elem())}}
	}
	f := stateForm[S]{layout: flat.Of(t)}
	if m, ok := any(new(S)).(proto.Message); ok {
		f.message, f.typ = true, typeHash(m.ProtoReflect().Descriptor().FullName())
	} else {
		f.mistakes = mistakesOf(t)
	}
	return f
}

// state is the state of one grain. It implements kind.State.
type state[S any] struct {
	home  *home[S]
	more  *more // nil for most flat states
	value S
}

// more holds fields that few states need.
type more struct {
	// members are the top-level members of the record that S does not have, as they
	// stand in an object. A later version of the kind has written them.
	members string
	size    int // about that of the record
}

// home is shared by the states of a kind in one shard; those that had no turn yet
// share one among all shards, which does not change.
type home[S any] struct {
	*machine[S]

	// log holds a flat state as it was before the turn, and unknown the fields of a
	// message that S does not have.
	log     *state[S]
	unknown []byte
	// before is the encoded state of whose, where it is not flat, as it was before
	// the turn or, between two turns, as it is; after is the buffer for the next.
	whose         *state[S]
	before, after []byte
	armed         bool // before is to be restored by Undo
	swapped       bool // the turn has ended well, so after is
}

// Begin implements kind.Undoer.
func (s *state[S]) Begin(log kind.State) {
	l, _ := log.(*state[S])
	h := l.home
	if h.log == nil {
		h = &home[S]{machine: h.machine, log: l}
		l.home = h
	}
	if s.home != h {
		s.home = h
	}
	h.armed, h.swapped = false, false
	if layout := h.form.layout; layout != nil {
		layout.Copy(unsafe.Pointer(&l.value), unsafe.Pointer(&s.value))
		if h.form.message {
			h.unknown = message(&s.value).ProtoReflect().GetUnknown()
		}
	}
}

// message is a state that is one.
func message[S any](s *S) proto.Message {
	m, _ := any(s).(proto.Message)
	return m
}

// Undo implements kind.Undoer.
func (s *state[S]) Undo() {
	h := s.home
	switch {
	case h.form.layout != nil:
		h.form.layout.Copy(unsafe.Pointer(&s.value), unsafe.Pointer(&h.log.value))
		if h.form.message {
			message(&s.value).ProtoReflect().SetUnknown(h.unknown)
		}
	case h.armed:
		if h.swapped {
			h.before, h.after, h.swapped = h.after, h.before, false
		}
		s.clear()
		if err := h.read(s, h.before, false); err != nil { // it was written by this build
			h.whose = nil
		}
	}
}

// Detach implements kind.Detacher.
func (s *state[S]) Detach() kind.State {
	h := s.home
	own := &state[S]{home: &h.shared}
	if s.more != nil {
		more := *s.more
		own.more = &more
	}
	if layout := h.form.layout; layout != nil {
		layout.Copy(unsafe.Pointer(&own.value), unsafe.Pointer(&h.log.value))
		if h.form.message {
			message(&own.value).ProtoReflect().SetUnknown(h.unknown)
		}
		return own
	}
	before := h.before
	if !h.armed { // the turn only reads
		before, _ = h.write(nil, s) // it was read, or written before
	}
	_ = h.read(own, before, false) // likewise
	return own
}

// Assign implements kind.State. Turns are undone by Undo.
func (s *state[S]) Assign(kind.State) {}

// Due implements kind.State.
func (s *state[S]) Due() int64 { return 0 }

// Size implements kind.Sizer.
func (s *state[S]) Size() int {
	if s.more == nil {
		return 0
	}
	return s.more.size
}

// clear makes the state that of a grain without a record.
func (s *state[S]) clear() {
	if s.home.form.message {
		proto.Reset(message(&s.value))
		return
	}
	var none S
	s.value = none
}

// Apply implements kind.State.
func (s *state[S]) Apply(t *kind.Turn, request, reply proto.Message) (changed bool, err error) {
	if request == nil {
		return false, nil // states have no turns of their own
	}
	if t.Returned != nil {
		return s.returned(t, request)
	}
	h, m := s.home, (*handler[S])(nil)
	q, plain := request.(*command)
	if plain {
		m = h.find(q.GetMethod())
	} else if handed, ok := request.(carrier); ok {
		m = h.find(handed.method())
	} else if in, ok := request.(*kind.Import); ok {
		return s.takeImport(t, in)
	}
	switch {
	case m == nil && q.GetMethod() == handles.GrainState:
		return false, h.show(s, encodedAnswer(reply))
	case m == nil && t.ReadOnly && (q.GetMethod() == handles.GrainRetry || q.GetMethod() == handles.GrainDrop):
		return false, failure.New(failure.InvalidField, "%s changes the messages of its grain; call it by GrainService.Write", q.GetMethod())
	case m == nil && isAboutMail(q.GetMethod()):
		return false, kind.ErrMail
	case m == nil:
		return false, h.unknownMethod(request)
	case m.write && t.ReadOnly:
		return false, failure.New(failure.InvalidField, "%s changes its grain; declare it by grains.Write", m)
	case m.slow != nil && t.Ended != nil:
		return s.end(t, reply)
	case m.slow != nil:
		return false, m.slow(s, t, request)
	case m.write && h.form.layout == nil:
		if err := h.remember(s); err != nil {
			return false, err
		}
	}
	seen := face(t, h.name, h.stored)
	if err := m.run(s, seen, request, reply); err != nil || !m.write {
		return false, err
	}
	return s.finish(t, &seen.effects)
}

// finish takes what a handler has done.
func (s *state[S]) finish(t *kind.Turn, e *effects) (changed bool, err error) {
	if e.wrong != nil {
		return false, failure.New(failure.HandlerFailed, "%v; the change was undone", e.wrong)
	}
	if e.deleted {
		s.clear()
		s.more = nil
		t.Sent = append(t.Sent, kind.Message{Cancel: true})
		e.sent = slices.DeleteFunc(e.sent, func(m kind.Message) bool { return m.Due != 0 })
	}
	if changed, err = s.home.check(s, t); err != nil {
		return false, err
	}
	t.Sent = append(t.Sent, e.sent...)
	return changed || e.deleted, nil
}

// returned runs the turn of a message of this grain's that was refused.
func (s *state[S]) returned(t *kind.Turn, request proto.Message) (changed bool, err error) {
	h, q := s.home, encodedCommand(request)
	r := h.refusalOf(q, t.Returned.Kinds)
	if r == nil {
		return false, failure.New(failure.UnknownMethod, "%s has no OnRefusal for %s/%s", h.name, q.GetKind(), q.GetMethod())
	}
	if h.form.layout == nil {
		if err := h.remember(s); err != nil {
			return false, err
		}
	}
	seen := face(t, h.name, h.stored)
	if err := r.run(&s.value, seen, q, t.Returned); err != nil {
		return false, err
	}
	return s.finish(t, &seen.effects)
}

func isAboutMail(method string) bool {
	return method == handles.GrainMessages || method == handles.GrainRetry || method == handles.GrainDrop || method == kind.MethodWaits
}

// show answers with the state as JSON.
func (h *home[S]) show(s *state[S], a *answer) (err error) {
	if a == nil {
		return failure.New(failure.UnknownMethod, "%s shows its state to GrainReply alone", h.name)
	}
	a.Encoding = asJSON
	if h.form.message {
		a.Reply, err = appendMessageJSON(nil, message(&s.value))
	} else {
		a.Reply, err = h.write(nil, s)
	}
	if err != nil {
		return failure.Wrap(err, failure.HandlerFailed, "the state of %s cannot be written: %v", h.name, err)
	}
	return nil
}

// run runs the handler, on a value where it can.
func (h *handler[S]) run(s *state[S], t *Turn, request, reply proto.Message) error {
	if h.direct != nil {
		if done, err := h.direct(&s.value, t, request, reply, s.home.form.layout == nil); done {
			return err
		}
	}
	q, a := encodedCommand(request), encodedAnswer(reply)
	if q == nil || a == nil {
		return failure.New(failure.UnknownMethod, "%s has no form for %T and %T", h, request, reply)
	}
	return h.encoded(&s.value, t, q, a, s.home.form.layout == nil)
}

func (m *machine[S]) unknownMethod(request proto.Message) error {
	q := encodedCommand(request)
	if q == nil {
		return failure.New(failure.UnknownMethod, "%s has no method for %T", m.name, request)
	}
	names := make([]string, 0, len(m.handlers))
	for _, h := range m.handlers {
		names = append(names, h.name)
	}
	return failure.New(failure.UnknownMethod, "%s has no method %s; it has %s", m.name, q.GetMethod(), strings.Join(names, ", "))
}

// remember encodes a state that is not flat before a write, unless it was the last
// one to be written.
func (h *home[S]) remember(s *state[S]) (err error) {
	if h.whose != s {
		h.whose = nil
		if h.before, err = h.write(h.before[:0], s); err != nil {
			return failure.Wrap(err, failure.HandlerFailed, "the state of %s cannot be written: %v", h.name, err)
		}
		h.whose = s
	}
	h.armed = true
	return nil
}

// copy returns a copy of a state, for a handler that may wait.
func (h *home[S]) copy(to, s *state[S]) error {
	to.home = &h.shared
	if h.form.layout != nil {
		s.flatTo(to)
		return nil
	}
	if err := h.remember(s); err != nil {
		return err
	}
	h.armed = false
	return h.read(to, h.before, false)
}

// flatTo copies a flat value.
func (s *state[S]) flatTo(to *state[S]) {
	form := &s.home.form
	form.layout.Copy(unsafe.Pointer(&to.value), unsafe.Pointer(&s.value))
	if form.message {
		message(&to.value).ProtoReflect().SetUnknown(message(&s.value).ProtoReflect().GetUnknown())
	}
}

// take replaces the value by what a handler that could wait has left.
func (s *state[S]) take(left *state[S]) {
	switch form := &s.home.form; {
	case form.layout != nil:
		left.flatTo(s)
	case form.message:
		proto.Reset(message(&s.value))
		proto.Merge(message(&s.value), message(&left.value))
	default:
		s.value = left.value
	}
}

// check looks at a state that a handler has left, and reports whether it is
// another one than before.
func (h *home[S]) check(s *state[S], t *kind.Turn) (changed bool, err error) {
	layout := h.form.layout
	var size int
	if layout != nil {
		at := unsafe.Pointer(&s.value)
		if layout.Equal(at, unsafe.Pointer(&h.log.value)) {
			return false, nil
		}
		if wrong := layout.Check(at, !h.form.message); wrong != "" {
			return false, failure.New(failure.HandlerFailed, "the new state of %s/%s has %s; the change was undone", h.name, t.Key(), wrong)
		}
		if size = layout.Size(at); size > MaxStateBytes/maxEscape {
			b, err := h.write(nil, s)
			if err != nil {
				return false, failure.Wrap(err, failure.HandlerFailed, "the new state of %s/%s cannot be written: %v; the change was undone", h.name, t.Key(), err)
			}
			size = len(b)
		}
	} else {
		if h.after, err = h.write(h.after[:0], s); err != nil {
			return false, failure.Wrap(err, failure.HandlerFailed, "the new state of %s/%s cannot be written: %v; the change was undone", h.name, t.Key(), err)
		}
		if size = len(h.after); bytes.Equal(h.before, h.after) {
			return false, nil
		}
	}
	if size > MaxStateBytes {
		return false, failure.New(failure.Limit, "%s/%s would have %.1f MiB, at most 1 MiB; give its items keys of their own",
			h.name, t.Key(), math.Ceil(10*float64(size)/MaxStateBytes)/10)
	}
	if layout == nil {
		h.before, h.after, h.swapped = h.after, h.before, true
	}
	h.measure(s, t, size)
	return true, nil
}

// measure notes the size of a state, and warns of one that has become large.
func (h *home[S]) measure(s *state[S], t *kind.Turn, size int) {
	if s.more == nil {
		if size == 0 {
			return
		}
		s.more = new(more)
	}
	if s.more.size <= largeState && size > largeState {
		t.Log().Warn("a grain's state is large", slog.String("kind", string(h.name)), slog.String("key", t.Key()),
			slog.Int("bytes", size), slog.Int("limit", MaxStateBytes))
	}
	s.more.size = size
}

// write appends the state without its envelope.
func (m *machine[S]) write(b []byte, s *state[S]) ([]byte, error) {
	if m.form.message {
		return appendMessage(b, message(&s.value))
	}
	start := len(b)
	b, err := appendJSON(b, &s.value)
	if err != nil || s.more == nil || s.more.members == "" {
		return b, err
	}
	end := len(b) - 1
	if b[end] != '}' {
		return b, errMembers
	}
	b = b[:end]
	if end > start+1 {
		b = append(b, ',')
	}
	return append(append(b, s.more.members...), '}'), nil
}

var errMembers = errors.New("it has members of a later version, and is no JSON object any more")

// read replaces the state by one without its envelope. strict is for records, of
// which what is not known is kept.
func (m *machine[S]) read(s *state[S], b []byte, record bool) error {
	if m.form.message {
		return proto.Unmarshal(b, message(&s.value)) //nolint:wrapcheck // the caller says of what
	}
	if !record {
		return decodeJSON(b, &s.value, false)
	}
	if err := decodeJSON(b, &s.value, true); err == nil {
		return nil
	}
	s.clear()
	if err := decodeJSON(b, &s.value, false); err != nil {
		return err
	}
	if members := unknownMembers[S](b); members != "" {
		s.more = &more{members: members}
	}
	return nil
}
