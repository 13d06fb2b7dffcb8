package handles

import (
	"bytes"
	"context"
	"iter"
	"time"

	"google.golang.org/protobuf/proto"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The watch methods, for use by implementations of [Watcher] such as test fakes.
//
// Audience: libraries.
var (
	CounterWatch = &WatchMethod{
		Method:  counterMethod("Watch", false),
		Request: func(key string) proto.Message { return &quernv1.CounterServiceWatchRequest{Key: key} },
		Message: func() WatchMessage { return new(quernv1.CounterServiceWatchResponse) },
	}
	MapWatch = &WatchMethod{
		Method:  mapMethod("Watch", false),
		Request: func(key string) proto.Message { return &quernv1.MapServiceWatchRequest{Key: key} },
		Message: func() WatchMessage { return new(quernv1.MapServiceWatchResponse) },
	}
	LockWatch = &WatchMethod{
		Method:  lockMethod("Watch", false),
		Request: func(key string) proto.Message { return &quernv1.LockServiceWatchRequest{Key: key} },
		Message: func() WatchMessage { return new(quernv1.LockServiceWatchResponse) },
	}
)

// LockHolding is a streaming method that holds a lock for as long as the stream stays open.
//
// Deprecated: only the engine needs it. Use a [Lease].
var LockHolding = &WatchMethod{
	Method:  lockMethod("Hold", true),
	Request: func(key string) proto.Message { return &quernv1.LockServiceHoldRequest{Key: key} },
	Message: func() WatchMessage { return new(quernv1.LockServiceHoldResponse) },
}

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
	return watch(ctx, c.to, CounterWatch, c.key, func(m *quernv1.CounterServiceWatchResponse) CounterEvent {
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
	return watch(ctx, m.to, MapWatch, m.key, func(m *quernv1.MapServiceWatchResponse) MapEvent {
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
	return watch(ctx, l.to, LockWatch, l.key, func(m *quernv1.LockServiceWatchResponse) LockEvent {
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
