package handles

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// CounterEvent is the state of a counter at one point in time.
type CounterEvent struct {
	Place
	// Value is 0 if the counter does not exist.
	Value int64
	// Found is false if the counter was never written, was reset or has expired.
	Found bool
	// TTL is the time until the counter expires, or 0 if it does not expire.
	TTL time.Duration
}

// Watch returns an iterator that yields the counter's current value and then its changes:
//
//	for event, err := range counter.Watch(ctx) {
//		if err != nil {
//			return err
//		}
//		fmt.Println(event.Value)
//	}
//
// The watch continues until ctx is done or the loop exits, even if nodes restart or the counter
// moves to another node. Every value that the watch yields is durable. If changes occur faster
// than the loop consumes them, the loop sees only the latest change.
//
// An error ends the watch. The error's reason is CANCELED or DEADLINE_EXCEEDED if ctx is done,
// STOPPING if the embedded node is closed, and OVERLOADED if there are too many watchers.
func (c Counter) Watch(ctx context.Context) iter.Seq2[CounterEvent, error] {
	return watch(ctx, c.to, invoke.CounterWatch, c.key, func(m *quernv1.CounterServiceWatchResponse) CounterEvent {
		e := m.GetEvent()
		return CounterEvent{placeOf(m), e.GetValue(), e.GetFound(), e.GetTtl().AsDuration()}
	})
}

// MapEvent is the state of a map entry at one point in time.
type MapEvent struct {
	Place
	MapValue
}

// Watch returns an iterator that yields the entry's current value and then its changes; see
// [Counter.Watch]. If the entry is deleted or expires, Watch yields an event whose Found method
// returns false.
func (m MapEntry) Watch(ctx context.Context) iter.Seq2[MapEvent, error] {
	return watch(ctx, m.to, invoke.MapWatch, m.key, func(m *quernv1.MapServiceWatchResponse) MapEvent {
		e := m.GetEvent()
		// On an embedded node the event shares its bytes with the entry, so copy the bytes.
		return MapEvent{placeOf(m), MapValue{bytes.Clone(e.GetValue()), e.GetVersion(), e.GetTtl().AsDuration()}}
	})
}

// LockEvent is the state of a lock at one point in time.
type LockEvent struct {
	Place
	// Held reports whether the lock has any holder.
	Held bool
	// Permits is the number of exclusive owners that can hold the lock at once. It is 0 if the
	// lock has no holders and no waiters.
	Permits uint32
	// Holds and Waiters are the numbers of holders and waiters.
	Holds, Waiters int
	// Holders lists the first 100 holders.
	Holders []LockHold
}

// LockHold describes one hold of a lock.
type LockHold struct {
	Owner  string
	Token  uint64
	Shared bool
	// TTL is the time that remained on the lease when the event occurred. A renewal extends the
	// lease without producing an event.
	TTL time.Duration
}

// Watch returns an iterator that yields the lock's current holders and then each change; see
// [Counter.Watch]. Renewals do not produce events.
func (l Lock) Watch(ctx context.Context) iter.Seq2[LockEvent, error] {
	return watch(ctx, l.to, invoke.LockWatch, l.key, func(m *quernv1.LockServiceWatchResponse) LockEvent {
		e := m.GetEvent()
		seen := LockEvent{
			Place: placeOf(m), Held: e.GetHeld(), Permits: e.GetPermits(),
			Holds: int(e.GetHolds()), Waiters: int(e.GetWaiters()),
		}
		for _, h := range e.GetHolders() {
			seen.Holders = append(seen.Holders, LockHold{h.GetOwner(), h.GetToken(), h.GetShared(), h.GetTtl().AsDuration()})
		}
		return seen
	})
}

// errStopped ends a watch whose caller has stopped iterating.
var errStopped = errors.New("handles: the caller stopped iterating")

// watch returns an iterator over the events of a key. An error ends the iteration.
func watch[M invoke.WatchMessage, E any](ctx context.Context, to Invoker, method *invoke.WatchMethod, key string, event func(M) E) iter.Seq2[E, error] {
	return func(yield func(E, error) bool) {
		var none E
		watcher, ok := to.(invoke.Watcher)
		if !ok {
			yield(none, failure.New(failure.UnknownMethod, "%T does not support watches", to))
			return
		}
		err := watcher.Watch(ctx, &Watch{Method: method, Key: key, Each: func(e *invoke.Event) error {
			if m, ok := e.Message().(M); ok && !yield(event(m), nil) {
				return errStopped
			}
			return nil
		}})
		if !errors.Is(err, errStopped) {
			yield(none, err)
		}
	}
}

// Place is the revision of an event. It orders the events of one key, first by Epoch and then by
// Sequence. The revision increases with each event, even across restarts and moves of the key's
// shard.
type Place struct{ Epoch, Sequence uint64 }

func placeOf(m invoke.WatchMessage) Place { return Place{m.GetEpoch(), m.GetSequence()} }
