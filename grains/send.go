package grains

import (
	"errors"
	"fmt"
	"slices"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
)

const (
	// MaxMessageName is the maximum length of a message name, in bytes.
	MaxMessageName = 128
	// MaxSentBytes is the maximum total size of the requests that one turn sends.
	MaxSentBytes = 1 << 20
)

// Send sends a message that asynchronously runs the method, exactly once, on the grain with the
// given key. The message is dispatched once the turn t is durable. The message survives crashes,
// shard moves and outages of any length, and arrives after the earlier messages from the same
// sender to the same recipient. The method's reply is discarded.
//
// If the recipient refuses the message, the sender's [OnRefusal] handler runs. If the sender has
// no such handler, the message is retained and "quern grain show" lists it. The message is also
// retained and listed if the recipient's handler keeps failing.
//
// The turn fails if the message cannot be sent, for example because the key is invalid. The turn
// also fails if the grain already has 1,000 pending messages, or 1 MiB of pending messages.
func (m WriteMethod[Q, A]) Send(t AnyTurn, key string, in Q, options ...SendOption) {
	message := kind.Message{Key: key}
	if err := m.to.send(t, &message, in, options); err != nil {
		t.more().fail(fmt.Errorf("cannot send message %s to %s: %w", m.to, key, err))
	}
}

// send fills in the remaining fields of a message or a task, and adds it to the effects of the
// turn.
func (m *method[Q, A]) send(t AnyTurn, message *kind.Message, in Q, options []SendOption) error {
	e := t.more()
	e.lock()
	defer e.unlock()
	if e.wrong != nil {
		return nil
	}
	if len(m.problems) > 0 {
		return errors.New(m.problems[0])
	}
	message.Kind, message.Method = string(m.kind), m.name
	if err := keyspace.Check(message.Key); err != nil {
		return err
	}
	if len(options) > 0 || message.Timeout != 0 {
		if err := applyOptions(message, options, t); err != nil {
			return err
		}
	}
	if err := m.pack(message, in); err != nil {
		return err
	}
	if e.bytes += len(message.Request) + message.Size; e.bytes > MaxSentBytes {
		return errors.New("the turn would send more than 1 MiB")
	}
	e.sent = append(e.sent, *message)
	return nil
}

// checkBackground returns an error unless the tasks and periodic reminders among the messages belong
// to the grain with the given key. It also sets their Kind to the name under which the kind is
// stored.
func (m *machine[S]) checkBackground(sent []kind.Message, key string) error {
	for i := range sent {
		one := &sent[i]
		switch ownKind := one.Kind == string(m.name) || one.Kind == string(m.stored); {
		case !one.Background():
			continue
		case one.Timeout != 0 && (!ownKind || m.findTask(one.Method) == nil):
			return fmt.Errorf("cannot start task %s/%s: %s has not bound that task with OnTask", one.Kind, one.Method, m.name)
		case !ownKind || one.Key != key:
			return fmt.Errorf("cannot send message %s/%s to %s: a grain can send a periodic reminder only to itself; to reach another grain, send it a message from the handler of each tick",
				one.Kind, one.Method, one.Key)
		case one.Schedule != "" && m.find(one.Method) == nil:
			return fmt.Errorf("cannot send message %s/%s to %s: %s has not bound that method with OnWrite", one.Kind, one.Method, one.Key, m.name)
		}
		one.Kind = string(m.stored)
	}
	return nil
}

// pack adds the request to a message.
func (m *method[Q, A]) pack(to *kind.Message, in Q) (err error) {
	if m.calls.in == nil || to.Background() {
		to.Request, err = m.request.append(nil, in, own(m.request.message != nil))
		return err
	}
	value := &sent[Q, A]{of: m}
	var r request[Q, A]
	r.of = m
	if m.request.message != nil {
		r.in = m.request.message()
	}
	if err := m.calls.hand(&r, in); err != nil {
		return err
	}
	value.in = r.in
	at := unsafe.Pointer(&r.in)
	if m.request.message != nil {
		at = pointer(&r.in)
	}
	if to.Size = m.calls.in.Size(at); to.Size > largeState { // the encoded form can be much larger
		to.Size = 0
		to.Request, err = value.Encode()
		return err
	}
	to.Value = value
	return nil
}

// sent is the request of a message, held as a Go value because its type is flat. The type
// implements kind.Value.
type sent[Q, A any] struct {
	of *method[Q, A]
	in Q
}

// Encode implements kind.Value.
func (v *sent[Q, A]) Encode() ([]byte, error) {
	return v.of.request.append([]byte{}, v.in, own(v.of.request.message != nil))
}

// Open implements kind.Value.
func (v *sent[Q, A]) Open(key string) kind.Opened {
	c, _ := v.of.calls.get(key, "", nil, v.in) // pack has already validated the request
	return opened[Q, A]{c}
}

// opened lends a pooled call's request and reply to the turn that handles a message.
type opened[Q, A any] struct{ *call[Q, A] }

// Request implements kind.Opened.
func (o opened[Q, A]) Request() proto.Message { return &o.request }

// Reply implements kind.Opened.
func (o opened[Q, A]) Reply() proto.Message { return &o.reply }

// Close implements kind.Opened.
func (o opened[Q, A]) Close() { o.request.of.calls.put(o.call) }

// Refused describes a message that this grain sent and the recipient refused.
type Refused[Q any] struct {
	// To is the recipient's key. ID is the [Turn.ID] of the recipient's turn for this message.
	// Name is the name that was set with [Named], if any.
	To, ID, Name string
	In           Q
	// Why is the recipient's refusal. Test the refusal with errors.Is, as in errors.Is(r.Why,
	// bank.Closed).
	Why *failure.Error
}

// OnRefusal binds a handler that runs when the recipient refuses a message that the grain sent
// with the method m. The handler can, for example, refund a payment. The handler runs in a turn of
// the sending grain, and is retried if it returns an error.
func OnRefusal[S, Q, A any](m WriteMethod[Q, A], handle func(state *S, t *Turn, r Refused[Q]) error) Part[S] {
	return Part[S]{refusal: bindRefusal(m.to, handle), site: caller()}
}

// refusal is an OnRefusal handler, with the request and reply types erased.
type refusal[S any] struct {
	*declaration

	problems []string
	run      func(s *S, t *Turn, q *command, r *kind.Returned) error
}

func bindRefusal[S, Q, A any](m *method[Q, A], handle func(*S, *Turn, Refused[Q]) error) *refusal[S] {
	bound := &refusal[S]{declaration: &m.declaration, problems: slices.Clone(m.problems)}
	if handle == nil {
		bound.problems = append(bound.problems, "the OnRefusal handler is nil")
		return bound
	}
	if name := wrapped(handle); name != "" {
		bound.problems = append(bound.problems, name)
	}
	bound.run = func(s *S, t *Turn, q *command, r *kind.Returned) error {
		in, _, err := m.decode(q, nil)
		if err != nil {
			return err
		}
		back := Refused[Q]{
			To: r.To, ID: r.Identity.ID(t.turn.Cluster(), q.GetKind(), r.To), Name: r.Name, In: in, Why: r.Why,
		}
		t.begin()
		err = handle(s, t, back)
		t.end()
		if isNil(err) {
			return nil
		}
		return failure.New(failure.HandlerFailed, "OnRefusal of %s: %s", m, excerpt(err))
	}
	return bound
}

func (m *machine[S]) addRefusal(r *refusal[S], site string, report func(site, format string, args ...any)) {
	for _, problem := range r.problems {
		report(site, "%s: %s", r, problem)
	}
	if slices.ContainsFunc(m.refusals, func(o *refusal[S]) bool { return o.String() == r.String() }) {
		report(site, "%s has two OnRefusal handlers for %s", m.name, r)
	}
	m.refusals = append(m.refusals, r)
}

// refusalOf returns the OnRefusal handler for the method of a message, or nil. If the recipient's
// kind has several names, refusalOf prefers the handler for the name that the message was sent to.
func (m *machine[S]) refusalOf(q *command, kinds []string) (found *refusal[S]) {
	for _, r := range m.refusals {
		switch {
		case r.name != q.GetMethod():
		case string(r.kind) == q.GetKind():
			return r
		case slices.Contains(kinds, string(r.kind)):
			found = r
		}
	}
	return found
}
