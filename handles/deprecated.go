package handles

import (
	"fmt"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file holds engine types that earlier releases exported. They remain for compatibility.

// Completer receives the result of a submitted operation.
//
// Deprecated: use [Invoker].
type Completer interface {
	Completed(epoch uint64, err error)
}

// Submitter runs operations asynchronously, without a goroutine per operation.
//
// Deprecated: use [Batcher].
type Submitter interface {
	Submit(op *Operation, deadline time.Time, done Completer)
}

// ListSubmitter is a Submitter that accepts many operations at once.
//
// Deprecated: use [Batcher].
type ListSubmitter interface {
	Submitter
	SubmitList(first *Submission)
}

// Submission is an element of a list of operations. Its fields correspond to the arguments of
// Submit.
//
// Deprecated: use [Batcher].
type Submission struct {
	Op       Operation
	Deadline time.Time
	Done     Completer
	Next     *Submission
}

// Adds is a set of additions to counters in one shard.
//
// Deprecated: use [AddMany].
//
//nolint:staticcheck // keyspace.Span is deprecated together with this type
type Adds struct {
	Origin   Origin
	Session  Session
	Memo     *Memo
	Deadline time.Time
	// Key i is the part of Text that Spans[i] describes.
	Text  []byte
	Spans []keyspace.Span
	// Deltas has one element per key. If Deltas is nil, 1 is added to each counter.
	Deltas []int64
	Values []keyspace.Span
	Result []byte
	Done   Completer
	Here   bool
}

// Method returns the method that is applied to the keys.
//
// Deprecated: use [AddMany].
func (a *Adds) Method() *Method {
	if a.Values != nil {
		return MapPut
	}
	return CounterAddMany
}

// AddsSubmitter starts additions without waiting for them.
//
// Deprecated: use [AddMany].
type AddsSubmitter interface{ SubmitAdds(a *Adds) }

// Direct runs operations one after another.
//
// Deprecated: use [Invoker].
type Direct interface {
	Begin()
	Try(op *Operation, key []byte) (done bool, err error)
	Adds(a *Adds) (done bool, err error)
	Proven() bool
}

// Director is a Submitter that may provide a Direct.
//
// Deprecated: use [Invoker].
type Director interface{ Direct() Direct }

// Doubt is for the engine; programs do not need it. It changes the failures of a retry to
// OUTCOME_UNKNOWN, because an earlier try may have been applied. If the callback returns true
// for a failure, that failure is the stored result of the first try and is left unchanged.
//
// Deprecated: the engine sends a separate operation for each key.
func Doubt(failures []*quernv1.AddManyFailure, kept func(failure.Reason) bool) {
	for _, f := range failures {
		if reason, known := failure.ParseReason(f.GetReason()); f.GetUnknown() || (known && kept(reason)) {
			continue
		}
		f.Message = fmt.Sprintf("the operation may have been applied; the last attempt failed: %s: %s", f.GetReason(), f.GetMessage())
		f.Reason, f.Unknown = failure.OutcomeUnknown.String(), true
	}
}
