package kind

import (
	"errors"
	"sync/atomic"
)

// Measured is a Kind whose handlers the runtime measures and traces.
type Measured interface {
	Kind
	// Handlers lists the kind's declared handlers. Apply passes an index in that list to
	// [Turn.Starting].
	Handlers() []Handler
}

// Handler describes a declared handler.
type Handler struct {
	// Kind is the current name of the handler's kind. Name is the name of the method or the task. For
	// an OnRefusal handler, Name is the refused method, in the form Kind/Method.
	Kind, Name string
	Role       Role
	// Slow is true if the handler of a method may block.
	Slow bool
}

// Role says what a [Handler] handles.
type Role uint8

// The roles of handlers.
const (
	RoleMethod  Role = iota // calls, messages and reminders
	RoleRefusal             // refused messages that have returned to their sender
	RoleTask                // the attempts and the result of a task
)

// Observer is the runtime's side of [Turn.Starting].
type Observer interface {
	Starting(handler int) error
}

// ErrContained means that an ordinary handler has hung before, and must not run on the shard. The kind must
// return a [Rerun] instead.
var ErrContained = errors.New("kind: the handler must run off the shard")

// ErrNotAdmitted is the cause of the error with which the runtime refuses to run a handler, because that
// handler is blocked or has hung. The request is not at fault.
var ErrNotAdmitted = errors.New("kind: the handler may not run now")

// Starting tells the runtime which handler the turn is about to run; see [Measured]. The runtime may
// then change the turn's fields, so the kind must call Starting before it copies those fields.
//
// The handler must not run if Starting fails. The error is either [ErrContained], or a *failure.Error that
// the turn must return.
func (t *Turn) Starting(handler int) (err error) {
	if t.Observer != nil {
		err = t.Observer.Starting(handler)
	}
	return err
}

// Count is a counter that only the turns of one shard increase, and that any goroutine may read.
// Increasing it needs no atomic instruction, so a reader may see a slightly outdated value.
type Count struct{ n uint64 }

// Add increases the count.
func (c *Count) Add(n uint64) { publish(&c.n, c.n+n) }

// Load returns the count.
func (c *Count) Load() uint64 { return atomic.LoadUint64(&c.n) }
