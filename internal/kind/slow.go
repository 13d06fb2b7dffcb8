package kind

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
)

// SlowLimit is how long a Slow has to end.
const SlowLimit = 30 * time.Second

// MethodWaits is the method of every kind by which nodes ask what a grain's [Slow] waits for.
// The runtime answers it; see [ErrMail].
const MethodWaits = "$waits"

// Slow is a handler that may wait. Apply returns it in place of an error, and has changed
// nothing then. The runtime runs it on a goroutine of its own, while the grain takes no
// other write, and then calls Apply again with the handler in [Turn.Ended], to take over
// what it has done.
type Slow interface {
	error
	// Run runs the handler, on copies of the state and of the request. ctx ends when the
	// handler should. It is called once.
	Run(ctx context.Context, run *SlowRun)
}

// SlowRun is one run of a [Slow]. The handler records its calls to other grains here, and the
// runtime reads them. Its methods may be called concurrently.
type SlowRun struct {
	// Identity is that of the call.
	Identity Identity
	// Message names the message that has caused the run, directly or through other handlers. It
	// is empty for none.
	Message string

	mu        sync.Mutex // guards what follows
	open      []Write    // under way
	unsettled []Write    // ended with an unknown outcome
	wrote     bool
	hindrance *failure.Error
	closed    bool
}

// Write is a write of a [Slow] to another grain.
type Write struct{ Kind, Key, IdempotencyKey string }

// Traces is what the calls of a [Slow] have left outside its own grain.
type Traces struct {
	// Wrote reports that a write has happened, or may have.
	Wrote bool
	// Unsettled reports that the handler does not know the outcome of a write.
	Unsettled bool
	// Hindrance is the last error of a call that was retryable or OUTCOME_UNKNOWN; nil for none.
	Hindrance *failure.Error
}

// BeginWrite records a write that is about to be made. It returns false if the write must not
// be made, because the handler's caller was told that nothing was done.
func (r *SlowRun) BeginWrite(w Write) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.closed {
		r.open = append(r.open, w)
	}
	return !r.closed
}

// EndWrite records the result of a write that BeginWrite has allowed.
func (r *SlowRun) EndWrite(w Write, err error) {
	r.NoteError(err)
	r.mu.Lock()
	defer r.mu.Unlock()
	at := slices.Index(r.open, w)
	r.open = slices.Delete(r.open, at, at+1)
	switch {
	case failure.OutcomeOf(err) == failure.Unknown:
		r.unsettled = append(r.unsettled, w)
	case err == nil, errors.Is(err, failure.IDReused): // an earlier run has used the key
		r.wrote = true
		fallthrough
	case errors.Is(err, failure.Refused):
		r.unsettled = slices.DeleteFunc(r.unsettled, func(earlier Write) bool { return earlier == w })
	}
}

// NoteError records the result of a call that leaves nothing behind, such as a read.
func (r *SlowRun) NoteError(err error) {
	if e, ok := errors.AsType[*failure.Error](err); ok && (e.Retryable() || e.Reason == failure.OutcomeUnknown) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.hindrance = e
	}
}

// OpenWrites returns the writes that are under way.
func (r *SlowRun) OpenWrites() []Write {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.open)
}

// Close returns the traces of a run whose result does not count. If the run has written
// nothing, it can write nothing from now on.
func (r *SlowRun) Close() Traces {
	r.mu.Lock()
	defer r.mu.Unlock()
	unsettled := len(r.open) > 0 || len(r.unsettled) > 0
	r.closed = !r.wrote && !unsettled
	return Traces{Wrote: !r.closed, Unsettled: unsettled, Hindrance: r.hindrance}
}
