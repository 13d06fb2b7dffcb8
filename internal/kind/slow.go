package kind

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind/locals"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// SlowLimit is the time within which a [Slow] handler must finish.
const SlowLimit = 30 * time.Second

// MethodWaits is a method that every kind has. Nodes call this method to find out what a grain's
// [Slow] handler is waiting for. The runtime implements the method; see [ErrMail].
const MethodWaits = "$waits"

// MethodHold is a read method that every kind has, and that does not wait for a transaction. Its reply is a
// [Hold] in JSON, or null if the grain is not held.
const MethodHold = "$hold"

// Hold describes a grain that a transaction holds.
type Hold struct {
	Kind string `json:"kind"`
	Key  string `json:"key"`
	// Home is the transaction's key, and Shard is the shard of that key.
	Home  string `json:"home"`
	Shard uint32 `json:"shard"`
	// Seconds is the age of the hold.
	Seconds float64 `json:"seconds"`
}

// Slow is a slow handler, that is, a handler that may block. Apply returns a Slow in place of an
// error, without changing the state. The runtime runs the handler on a separate goroutine, and the
// grain accepts no other write in the meantime. The runtime then calls Apply again with the
// handler in [Turn.Ended], so that the state can adopt the handler's changes.
type Slow interface {
	error
	// Run runs the handler on copies of the state and the request. ctx is canceled when the
	// handler should stop. Run is called once.
	Run(ctx context.Context, run *SlowRun)
}

// SlowRun is one run of a [Slow] handler. The handler records its calls to other grains in the
// SlowRun, and the runtime reads those records. The methods of SlowRun may be called concurrently.
type SlowRun struct {
	// Identity identifies the call that started the run.
	Identity Identity
	// Number is higher than the number of each earlier run that has the same ID, because the shard draws it.
	Number uint64
	// Message identifies the message that caused the run, directly or through other handlers. The
	// field is empty if no message caused the run.
	Message string
	// Info holds the caller and the metadata of the call or the message, and may be nil. The run's
	// calls to other grains inherit it.
	Info *callinfo.Info
	// Entries holds the collections of the grain, as in [Turn]. Entries reads the store if
	// necessary.
	Entries Entries
	// Locals gives access to the local values of the grain.
	Locals locals.Use
	// Intents is nil if the handler cannot write to other grains.
	Intents IntentLog
	// Progress is nil unless the run's timeout counts from its last write.
	Progress Progress
	// Limits may be nil.
	Limits LimitObserver
	// Only a test world sets Witness, and Lead, which is added to the time of a slow handler, in milliseconds.
	Witness Witness
	Lead    int64

	mu           sync.Mutex // guards the fields below
	open         []Write    // writes that are in progress
	inDoubt      []Write    // writes that ended with an unknown outcome
	wrote        bool
	transientErr *failure.Error
	barred       tag.Set // see OutsideEffects.Barred
	putOffBy     Limit
	omitted      bool
	closed       bool
	calls        callWatch
}

// Progress is told about each write of a run that has succeeded, except those to locks. Any goroutine may call it.
type Progress interface{ NoteProgress() }

// Limit identifies a method of a grain that may say "not now".
type Limit struct{ Kind, Key, Method string }

// LimitObserver learns of the writes that succeed. It may be called concurrently.
type LimitObserver interface{ Passed(limit Limit) }

// NoteAnswer records whether a write has succeeded, or was told "not now".
func (r *SlowRun) NoteAnswer(of Limit, err error) {
	if err == nil && r.Limits != nil {
		r.Limits.Passed(of)
	}
	if e, _ := errors.AsType[*failure.Error](err); e.NotNow() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.putOffBy = of
	}
}

// PutOffBy returns the last limit that has told the run "not now", if there is one.
func (r *SlowRun) PutOffBy() (_ Limit, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.putOffBy, r.putOffBy != Limit{}
}

// Write identifies a write that a [Slow] handler makes to another grain.
type Write struct{ Kind, Key, IdempotencyKey string }

// OutsideEffects summarizes the effects that the calls of a [Slow] handler had outside the handler's own
// grain.
type OutsideEffects struct {
	// Wrote is true if a write was or may have been applied.
	Wrote bool
	// InDoubt is true if the handler does not know the outcome of some write.
	InDoubt bool
	// TransientErr is the latest retryable or OUTCOME_UNKNOWN error that a call returned, or nil.
	TransientErr *failure.Error
	// Barred has the tags of the calls that an operator's block or read-only mode has stopped.
	Barred tag.Set
}

// BeginWrite records a write that is about to be made. BeginWrite returns false if the write must
// not be made, because the handler's caller has been told that nothing was done.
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
	// These errors are final. They mean that an earlier run or try has written with this idempotency key, or that the
	// other grain's handler has written before it refused.
	refused, unknown := errors.Is(err, failure.Refused), failure.OutcomeOf(err) == failure.Unknown
	written := errors.Is(err, failure.IDReused) || errors.Is(err, failure.Purged) || (refused && unknown)
	r.wrote = r.wrote || err == nil || written
	switch e, _ := errors.AsType[*failure.Error](err); {
	case !written && unknown:
		r.inDoubt = append(r.inDoubt, w)
	case e.NotNow(): // it is not stored, so an earlier try may yet be applied
	case err == nil, written, refused:
		r.inDoubt = slices.DeleteFunc(r.inDoubt, func(earlier Write) bool { return earlier == w })
	}
}

// NoteEarlierWrite records that an earlier run has made a write, or may have. The call's outcome is then unknown if this run fails.
func (r *SlowRun) NoteEarlierWrite() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wrote = true
}

// NoteOmission records that the run fails only because it has not repeated such a write.
func (r *SlowRun) NoteOmission() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.omitted = true
}

// NoteError records the result of a call that has no effects, such as a read.
func (r *SlowRun) NoteError(err error) {
	e, ok := errors.AsType[*failure.Error](err)
	if !ok {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if e.Retryable() || e.Reason == failure.OutcomeUnknown {
		r.transientErr = e
	}
	if e.Reason != failure.Refused {
		r.barred |= tag.Inherited(e) & byOperator
	}
}

// byOperator has the tags of the errors that an operator causes.
const byOperator = tag.Blocked | tag.ReadOnly

// Excuses reports whether Quern has caused the error with which the run has failed. That is so if an operator has
// stopped one of its calls, or if the error quotes that of a call which Quern could not serve for the time being. It is
// also so after an omission, because a task that used up its attempts would leave the write behind.
func (r *SlowRun) Excuses(e *failure.Error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	quoted := r.transientErr != nil && r.transientErr.Retryable() && strings.Contains(e.Message, r.transientErr.Reason.Error())
	return quoted || r.omitted || r.barred != 0 || byOperator.In(e)
}

// HasMetOutage reports whether a call of the run has returned a retryable error or OUTCOME_UNKNOWN, other than a "not now".
func (r *SlowRun) HasMetOutage() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.transientErr != nil && !r.transientErr.NotNow()
}

// HasWritten reports whether the run or an earlier one has written to a grain, or may have.
func (r *SlowRun) HasWritten() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.wrote || len(r.open) > 0 || len(r.inDoubt) > 0
}

// OpenWrites returns the writes that are in progress.
func (r *SlowRun) OpenWrites() []Write {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.open)
}

// Close returns a summary of the outside effects of a run whose result is being discarded. If the
// run has written nothing so far, BeginWrite rejects all further writes.
func (r *SlowRun) Close() OutsideEffects {
	r.mu.Lock()
	defer r.mu.Unlock()
	inDoubt := len(r.open) > 0 || len(r.inDoubt) > 0
	r.closed = !r.wrote && !inDoubt
	return OutsideEffects{Wrote: !r.closed, InDoubt: inDoubt, TransientErr: r.transientErr, Barred: r.barred}
}
