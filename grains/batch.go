package grains

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/hidden"
)

// Batch adds a call of the method to b, so that one caller can have many calls in flight. The
// request is copied at once, and [handles.Batch.Do] sends it. Each call of a batch has the
// guarantees of [WriteMethod.Call], but the calls run in no particular order, even on one grain.
func (m WriteMethod[Q, A]) Batch(b *handles.Batch, key string, in Q) Answer[A] {
	return addTo[Q, A](b, m.to.calls.get(key, m.once, m.guard), in)
}

// Batch adds a call of the method to b; see [WriteMethod.Batch].
func (m ReadMethod[Q, A]) Batch(b *handles.Batch, key string, in Q) Answer[A] {
	return addTo[Q, A](b, m.to.calls.get(key, "", m.guard), in)
}

// Answer holds the result of a call in a batch. The result is available once [handles.Batch.Do]
// has returned, and remains valid after the batch is Reset.
type Answer[A any] struct{ of *batched[A] }

// Value returns the reply and the error that Call would have returned. It fails with INVALID_FIELD
// if the call has not been sent.
func (a Answer[A]) Value() (out A, err error) {
	if a.of == nil || a.of.call != nil {
		return out, failure.New(failure.InvalidField, "the batch was not sent")
	}
	return a.of.out, a.of.err
}

// batched is a call in a batch, and later its result.
type batched[A any] struct {
	call *call // nil once the result is known
	out  A
	err  error
}

// addTo implements WriteMethod.Batch and ReadMethod.Batch.
func addTo[Q, A any](b *handles.Batch, c *call, in Q) Answer[A] {
	r := &batched[A]{call: c}
	c.op.Err = c.prepare(place(c.request.of.request, in, c.request.in))
	hidden.Of[handles.Batch]().Add(b, &c.op, r)
	return Answer[A]{r}
}

// Finish stores the result. [handles.Batch.Do] calls it.
func (r *batched[A]) Finish() error {
	r.out, r.err = finish[A](r.call, r.call.op.Err)
	r.call = nil
	return r.err
}
