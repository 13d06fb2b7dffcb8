// Package plumbing gives the engine the names of packages handles and failure that programs should not
// use. It is part of Quern's engine; programs do not import it.
//
// Releases have exported these names, so their declarations must stay where they are, and are marked as
// deprecated. This package has an alias or a forwarding function for each of them. A new name that only the
// engine needs is declared here, as [TotalGrains] is, or in another internal package.
//
//nolint:staticcheck // the package exists to use deprecated names
package plumbing

import (
	"context"
	"iter"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type (
	// Session is one of the engine's parts of a handles.Operation.
	Session = handles.Session
	// Memo is one of the engine's parts of a handles.Operation.
	Memo = handles.Memo
	// Passage is one of the engine's parts of a handles.Operation.
	Passage = handles.Passage
	// Update is the result of [WatchRead] and [FollowFeed].
	Update = handles.Update
)

// The constants of package handles.
const (
	KindMany       = handles.KindMany
	KindTransfer   = handles.KindTransfer
	WatchHeartbeat = handles.WatchHeartbeat
)

// The methods that no handle calls.
var (
	ImportKeys  = handles.ImportKeys
	LockHolding = handles.LockHolding
)

// MayWait calls [handles.Operation.MayWait].
func MayWait(op *handles.Operation) bool { return op.MayWait() }

// GuardOf calls [handles.Operation.Guard].
func GuardOf(op *handles.Operation) *handles.Guard { return op.Guard() }

// AddToBatch calls [handles.Batch.Add].
func AddToBatch(b *handles.Batch, op *handles.Operation, call interface{ Finish() error }) {
	b.Add(op, call)
}

// AddToTxn calls [handles.Txn.Call].
func AddToTxn(t *handles.Txn, q *quernv1.TransactionCall, err error) *handles.Operation {
	return t.Call(q, err)
}

// AddFailure calls [handles.AddFailure].
func AddFailure(index int, err error) *quernv1.AddManyFailure { return handles.AddFailure(index, err) }

// EventAfter calls [handles.Event.After].
func EventAfter(e, other *handles.Event) bool { return e.After(other) }

// HeartbeatOf calls [handles.Event.Heartbeat].
func HeartbeatOf(e *handles.Event) *handles.Event { return e.Heartbeat() }

// EncodedEvent calls [handles.Event.Encoded].
func EncodedEvent(e *handles.Event, encoding string, encode func(proto.Message) ([]byte, error)) ([]byte, error) {
	return e.Encoded(encoding, encode)
}

// Rewatch calls [handles.Rewatch].
func Rewatch(ctx context.Context, w *handles.Watch, once func(context.Context, *handles.Watch) error, final func(error) bool) error {
	return handles.Rewatch(ctx, w, once, final)
}

// WatchEnded calls [handles.WatchEnded].
func WatchEnded(ctx context.Context) error { return handles.WatchEnded(ctx) }

// PollDigest calls [handles.PollDigest].
func PollDigest(reply []byte) []byte { return handles.PollDigest(reply) }

// WatchRead calls [handles.WatchRead].
func WatchRead(ctx context.Context, to handles.Invoker, in *quernv1.GrainServiceWatchRequest, idle time.Duration, each func(*Update) error) error {
	return handles.WatchRead(ctx, to, in, idle, each)
}

// FollowFeed calls [handles.FollowFeed].
func FollowFeed(ctx context.Context, to handles.Invoker, in *quernv1.GrainServiceFollowRequest, idle time.Duration, each func(*Update) error) error {
	return handles.FollowFeed(ctx, to, in, idle, each)
}

// FindGrains calls [handles.FindGrains].
func FindGrains(ctx context.Context, to handles.Invoker, in *quernv1.KeyServiceFindRequest) iter.Seq2[*quernv1.FoundGrain, error] {
	return handles.FindGrains(ctx, to, in)
}

// FollowChanges calls [handles.FollowChanges].
func FollowChanges(ctx context.Context, to handles.Invoker, in *quernv1.KeyServiceChangesRequest) iter.Seq2[*quernv1.KeyServiceChangesResponse, error] {
	return handles.FollowChanges(ctx, to, in)
}

// Restore calls [failure.Refusal.Restore].
func Restore(r failure.Refusal, message string, details map[string]string) *failure.Error {
	return r.Restore(message, details)
}

// Restored calls [failure.Error.Restored].
func Restored(e *failure.Error) bool { return e.Restored() }

// Owned calls [failure.Error.Owned].
func Owned(e *failure.Error, o failure.Owner) *failure.Error { return e.Owned(o) }
