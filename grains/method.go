package grains

import (
	"context"
	"fmt"
	"reflect"
	"runtime"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/plan"
)

// Name is the name of a kind, such as Account or bank.v1.Account. It consists of 1 to 200 letters,
// digits, dots and underscores. Lower-case names without a dot are reserved for the built-in
// kinds. Callers and stored data refer to a kind by its name, so use [Kind.StoredAs] if you rename
// a kind.
type Name string

// WriteMethod is a method that may change its grain. Q is its request type and A is its reply
// type. Q and A are either plain Go types, which are sent as JSON, or pointers to protobuf
// messages. A program that only calls the method does not need the method's handler.
type WriteMethod[Q, A any] struct {
	_     [0]func() // prevents comparison, so that fields can be added later
	to    *method[Q, A]
	once  string
	guard *handles.Guard
}

// ReadMethod is like [WriteMethod], for a method that does not change its grain.
type ReadMethod[Q, A any] struct {
	_  [0]func()
	to *method[Q, A]
}

// Write declares a method that may change its grain. The method's name consists of letters, digits
// and underscores.
func Write[Q, A any](kind Name, name string) WriteMethod[Q, A] {
	return WriteMethod[Q, A]{to: newMethod[Q, A](kind, name, true, caller())}
}

// Read declares a method that does not change its grain. The method's name consists of letters,
// digits and underscores.
func Read[Q, A any](kind Name, name string) ReadMethod[Q, A] {
	return ReadMethod[Q, A]{to: newMethod[Q, A](kind, name, false, caller())}
}

// Once is a synonym for [WriteMethod.IdempotencyKey].
func (m WriteMethod[Q, A]) Once(id string) WriteMethod[Q, A] {
	m.once = id
	return m
}

// IdempotencyKey returns a copy of m whose calls carry the idempotency key id, which makes the
// calls safe to retry. The key is 1 to 128 bytes long and identifies the call; an order number is a
// typical choice. If the same call is repeated with the same id within the retention period (24
// hours by default), the handler does not run again and the call returns the original result, even
// if that result was a refusal. A different call with the same id fails with ID_REUSED, and so does
// the same call by another user; see [Caller]. If id is empty, the calls carry no key and are not
// safe to retry.
func (m WriteMethod[Q, A]) IdempotencyKey(id string) WriteMethod[Q, A] { return m.Once(id) }

// Guarded returns a copy of m whose calls carry the fencing token of a lock; see [handles.Guard].
func (m WriteMethod[Q, A]) Guarded(g handles.Guard) WriteMethod[Q, A] {
	m.guard = &g
	return m
}

// Call runs the method on the grain with the given key, and returns once the method's change is
// durable. Pass a node or a client as the [handles.Invoker]. Errors have the type *failure.Error.
// Test for one of the kind's refusals with errors.Is, as in errors.Is(err, bank.NoFunds).
func (m WriteMethod[Q, A]) Call(ctx context.Context, to handles.Invoker, key string, in Q) (A, error) {
	return m.to.call(ctx, to, key, m.once, m.guard, in)
}

// Call runs the method on the grain with the given key. Pass a node or a client as the
// [handles.Invoker]. Errors have the type *failure.Error.
func (m ReadMethod[Q, A]) Call(ctx context.Context, to handles.Invoker, key string, in Q) (A, error) {
	return m.to.call(ctx, to, key, "", nil, in)
}

// declaration is the part of a method that does not depend on its types.
type declaration struct {
	kind  Name
	name  string
	write bool
	site  string // file and line of the declaration
	// members describes the request type. The field is nil if the request is a protobuf message.
	members *plan.Plan

	requestType, replyType reflect.Type
}

func (d *declaration) String() string { return string(d.kind) + "/" + d.name }

// method is a declared method with the codecs for its request and reply.
type method[Q, A any] struct {
	declaration

	request  coder[Q]
	reply    coder[A]
	calls    pool[Q, A]
	problems []string // validation errors for Q and A
}

func newMethod[Q, A any](kind Name, name string, write bool, site string) *method[Q, A] {
	m := &method[Q, A]{
		declaration: declaration{kind: kind, name: name, write: write, site: site},
		request:     newCoder[Q](), reply: newCoder[A](),
	}
	m.requestType, m.replyType = reflect.TypeFor[Q](), reflect.TypeFor[A]()
	m.problems = append(problemsOf(m.requestType), problemsOf(m.replyType)...)
	if (m.request.message == nil) != (m.reply.message == nil) {
		m.problems = append(m.problems, fmt.Sprintf("the method takes %v and returns %v, but only one of them is a protobuf message; use messages for both or for neither",
			reflect.TypeFor[Q](), reflect.TypeFor[A]()))
	}
	if m.request.message == nil {
		m.members = m.request.plan
	}
	m.calls.init(m)
	return m
}

// call implements WriteMethod.Call and ReadMethod.Call.
func (m *method[Q, A]) call(ctx context.Context, to handles.Invoker, key, once string, guard *handles.Guard, in Q) (out A, err error) {
	if len(m.problems) > 0 {
		return out, failure.New(failure.InvalidField, "%s cannot be called: %s", m, m.problems[0])
	}
	c, err := m.calls.get(key, once, guard, in)
	if err != nil {
		return out, failure.Wrap(err, failure.InvalidField, "cannot send the request of %s: %v", m, err)
	}
	if err := to.Invoke(ctx, &c.op); err != nil {
		if e, ok := err.(*failure.Error); ok && e.Reason == failure.Refused { //nolint:errorlint // invokers do not wrap it
			m.calls.put(c)
		}
		return out, err
	}
	if out, err = c.reply.take(); err != nil {
		return out, failure.Wrap(err, failure.Internal, "%s was executed, but its reply cannot be decoded: %v", m, err)
	}
	m.calls.put(c)
	return out, nil
}

// caller returns the file and line of the call to the function that calls caller.
func caller() string {
	_, file, line, ok := runtime.Caller(2)
	if !ok {
		return "an unknown location"
	}
	return fmt.Sprintf("%s:%d", shortFile(file), line)
}

// shortFile shortens a path to its last directory and the file name.
func shortFile(file string) string {
	slashes := 0
	for i := len(file) - 1; i >= 0; i-- {
		if file[i] == '/' {
			if slashes++; slashes == 2 {
				return file[i+1:]
			}
		}
	}
	return file
}
