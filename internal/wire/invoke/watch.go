package invoke

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// WatchHeartbeat is the interval at which a node sends heartbeats to a remote watcher while
// nothing changes.
const WatchHeartbeat = 10 * time.Second

// Watcher is an [Invoker] that can watch keys. Nodes and clients implement it.
type Watcher interface {
	// Watch calls w.Each with the key's current state and then with its changes, until ctx is done
	// or w.Each returns an error. Watch restarts the watch after a temporary interruption. Watch
	// returns the error from w.Each unchanged; any other error is a *failure.Error.
	Watch(ctx context.Context, w *Watch) error
}

// WatchMethod is a method that responds with a stream of events.
type WatchMethod struct {
	*Method
	// Request returns the request to watch a key.
	Request func(key string) proto.Message
	// Message returns an empty response message.
	Message func() WatchMessage
}

// Watch is a watch on one key, in the form that a [Watcher] receives.
type Watch struct {
	Method *WatchMethod
	Key    string
	// Idle, if not 0, enables heartbeats: the Each callback receives a heartbeat whenever there
	// has been no event for the duration Idle.
	Idle time.Duration
	// Each receives the events one at a time, in ascending order of their epoch and sequence. Changes that
	// occur while the callback runs are coalesced, so the next call of the callback gets only the
	// latest change.
	Each func(*Event) error
	// Origin identifies the node that serves the watch. The fields of Origin that are known are
	// filled in before Each is called.
	Origin Origin
	// Hops is the number of nodes that have forwarded the watch.
	Hops uint32
}

// WatchMessage is a response to a watch: either an event or a heartbeat.
type WatchMessage interface {
	proto.Message
	// GetEpoch and GetSequence return the event's handles.Place.
	GetEpoch() uint64
	GetSequence() uint64
}

// Event represents one change to a key and is shared by all watchers of that key.
// An Event is immutable and safe for concurrent use.
type Event struct {
	message   WatchMessage
	heartbeat func() *Event

	mu      sync.Mutex
	encoded map[string][]byte // by encoding; guarded by mu
}

// NewEvent returns an event for message, which must not be modified afterwards.
func NewEvent(message WatchMessage) *Event {
	e := &Event{message: message}
	e.heartbeat = sync.OnceValue(func() *Event { return NewEvent(heartbeatOf(message)) })
	return e
}

// Message returns the event's message, which must not be modified.
func (e *Event) Message() WatchMessage { return e.message }

// Heartbeat returns an event that has the same epoch and sequence as e, but no content.
func (e *Event) Heartbeat() *Event { return e.heartbeat() }

// heartbeatOf returns a message that has only the epoch and sequence of message.
func heartbeatOf(message WatchMessage) WatchMessage {
	from := message.ProtoReflect()
	beat := from.New()
	for _, name := range [...]protoreflect.Name{"epoch", "sequence"} {
		if field := from.Descriptor().Fields().ByName(name); field != nil {
			beat.Set(field, from.Get(field))
		}
	}
	empty, ok := beat.Interface().(WatchMessage)
	if !ok {
		return message // unreachable: beat has the same type as message
	}
	return empty
}

// Encoded returns the message in the named encoding. It calls encode for the first request and
// caches the result. The returned bytes must not be modified.
func (e *Event) Encoded(encoding string, encode func(proto.Message) ([]byte, error)) ([]byte, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if b, ok := e.encoded[encoding]; ok {
		return b, nil
	}
	b, err := encode(e.message)
	if err != nil {
		return nil, err
	}
	if e.encoded == nil {
		e.encoded = make(map[string][]byte, 1)
	}
	e.encoded[encoding] = b
	return b, nil
}

// After reports whether e is later than other, an event of the same key. It returns true if other
// is nil.
func (e *Event) After(other *Event) bool {
	if other == nil {
		return true
	}
	a, b := e.message, other.message
	if a.GetEpoch() != b.GetEpoch() {
		return a.GetEpoch() > b.GetEpoch()
	}
	return a.GetSequence() > b.GetSequence()
}

// The pause before a watch is restarted doubles from minWatchPause up to maxWatchPause.
const (
	minWatchPause = 10 * time.Millisecond
	maxWatchPause = time.Second
)

// Rewatch runs the watch by calling the function in the third argument, and calls that function again
// each time the watch is interrupted. Rewatch stops when ctx is done, w.Each returns an error, the
// initial request is rejected, or the callback in the last argument classifies the error as permanent.
// w.Each receives no heartbeats, and each event that w.Each receives is later than the previous event.
func Rewatch(ctx context.Context, w *Watch, once func(context.Context, *Watch) error, final func(error) bool) error {
	var last *Event
	var eachErr error // the error that Each returned
	pauses := backoff.New(minWatchPause, maxWatchPause)
	inner := *w
	inner.Each = func(e *Event) error {
		pauses.Reset()
		if !e.After(last) {
			return nil
		}
		last, w.Origin = e, inner.Origin
		eachErr = w.Each(e)
		return eachErr
	}
	for {
		err := once(ctx, &inner)
		w.Origin = inner.Origin
		if eachErr != nil {
			return eachErr
		}
		if ctx.Err() != nil || final(err) || !shouldRewatch(err, last != nil) {
			return err
		}
		if !backOff(ctx, pauses.Next(), err) {
			return WatchEnded(ctx)
		}
	}
}

// shouldRewatch reports whether to restart a watch that ended with err. If the watch has not
// delivered any event yet, the watch is restarted only for errors that a short wait or another
// node would resolve.
func shouldRewatch(err error, begun bool) bool {
	e, ok := errors.AsType[*failure.Error](err)
	if !ok {
		return false
	}
	switch e.Reason {
	case failure.NotOwner, failure.Moving, failure.Stopping, failure.Unreachable:
		return true
	case failure.OutcomeUnknown:
		return begun
	default:
		return begun && e.Retryable()
	}
}

// backOff waits for the given pause or for err's RetryAfter, whichever is longer. It adds jitter,
// so that watchers do not all reconnect at the same time. It returns false if ctx is done first.
func backOff(ctx context.Context, pause time.Duration, err error) bool {
	if e, ok := errors.AsType[*failure.Error](err); ok {
		pause = max(pause, min(e.RetryAfter, maxWatchPause))
	}
	return wake.After(backoff.Jitter(pause), ctx.Done())
}

// WatchEnded returns the error for a watch whose context is done. If the context's cause is a
// *failure.Error, WatchEnded returns that error.
func WatchEnded(ctx context.Context) error {
	cause := context.Cause(ctx)
	if e, ok := errors.AsType[*failure.Error](cause); ok {
		return e
	}
	if errors.Is(cause, context.DeadlineExceeded) {
		return failure.Wrap(cause, failure.DeadlineExceeded, "the watch's deadline passed")
	}
	return failure.Wrap(cause, failure.Canceled, "the caller canceled the watch")
}
