package invoke_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func counterEvent(epoch, sequence uint64, value int64) *invoke.Event {
	return invoke.NewEvent(&quernv1.CounterServiceWatchResponse{
		Epoch: epoch, Sequence: sequence, Event: &quernv1.CounterEvent{Value: value, Found: true},
	})
}

// TestRewatch checks which events Rewatch delivers, what it returns and how long it pauses, for
// different results of the underlying watches.
func TestRewatch(t *testing.T) {
	t.Parallel()
	stop := errors.New("enough")
	ends := func(r failure.Reason) error { return failure.New(r, "ended") }
	type once struct {
		events []*invoke.Event
		err    error
	}
	for name, c := range map[string]struct {
		watches  []once
		received []int64
		want     error
	}{
		"a reader that leaves": {
			watches: []once{{[]*invoke.Event{counterEvent(1, 1, -1)}, nil}}, received: []int64{-1}, want: stop,
		},
		"lower and equal events of later watches": {
			watches: []once{
				{[]*invoke.Event{counterEvent(2, 5, 25), counterEvent(2, 5, 0).Heartbeat()}, ends(failure.NotOwner)},
				{[]*invoke.Event{counterEvent(1, 9, 19), counterEvent(2, 4, 24), counterEvent(2, 5, 25)}, ends(failure.Unreachable)},
				{[]*invoke.Event{counterEvent(2, 6, 26), counterEvent(3, 1, -1)}, nil},
			},
			received: []int64{25, 26, -1}, want: stop,
		},
		"what ends for a while once it has begun": {
			watches: []once{
				{nil, ends(failure.NotOwner)},
				{nil, ends(failure.Moving)},
				{[]*invoke.Event{counterEvent(1, 1, 11)}, ends(failure.Overloaded)},
				{nil, ends(failure.OutcomeUnknown)},
				{nil, ends(failure.StoreUnavailable)},
				{[]*invoke.Event{counterEvent(2, 1, -1)}, nil},
			},
			received: []int64{11, -1}, want: stop,
		},
		"a refusal of the first":      {watches: []once{{nil, ends(failure.Overloaded)}}, want: failure.Overloaded},
		"a store that cannot be read": {watches: []once{{nil, ends(failure.StoreUnavailable)}}, want: failure.StoreUnavailable},
		"a refusal for good": {
			watches: []once{{[]*invoke.Event{counterEvent(1, 1, 11)}, ends(failure.UnknownKind)}}, received: []int64{11}, want: failure.UnknownKind,
		},
		"what is final here": {watches: []once{{nil, ends(failure.Stopping)}}, want: failure.Stopping},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var received []int64
				w := &handles.Watch{Method: invoke.CounterWatch, Each: func(e *invoke.Event) error {
					m := e.Message().(*quernv1.CounterServiceWatchResponse)
					received = append(received, m.GetEvent().GetValue())
					if m.GetEvent().GetValue() < 0 {
						return stop
					}
					return nil
				}}
				n := 0
				err := invoke.Rewatch(t.Context(), w, func(_ context.Context, w *handles.Watch) error {
					now := c.watches[n]
					n++
					for _, e := range now.events {
						if err := w.Each(e); err != nil {
							return err
						}
					}
					return now.err
				}, func(err error) bool { return errors.Is(err, failure.Stopping) })
				if !errors.Is(err, c.want) || n != len(c.watches) {
					t.Errorf("%d watches, %v", n, err)
				}
				if len(received) != len(c.received) {
					t.Fatalf("received %v, want %v", received, c.received)
				}
				for i := range received {
					if received[i] != c.received[i] {
						t.Errorf("received %v, want %v", received, c.received)
					}
				}
			})
		})
	}
}

// TestRewatchRests checks that the pause between watches grows up to its limit, and that Rewatch
// returns when its context is done.
func TestRewatchRests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		n := 0
		err := invoke.Rewatch(ctx, &handles.Watch{Method: invoke.CounterWatch}, func(context.Context, *handles.Watch) error {
			n++
			return failure.New(failure.Unreachable, "nobody is there")
		}, func(error) bool { return false })
		if !errors.Is(err, failure.DeadlineExceeded) || n < 40 || n > 140 {
			t.Errorf("%d attempts in a minute, %v", n, err)
		}
	})
}

// TestEventIsEncodedOnce checks that an event is encoded once per encoding, even if another
// encoding fails.
func TestEventIsEncodedOnce(t *testing.T) {
	t.Parallel()
	e := counterEvent(1, 2, 3)
	var n atomic.Int32
	for range 3 {
		b, err := e.Encoded("proto", func(m proto.Message) ([]byte, error) {
			n.Add(1)
			return proto.Marshal(m)
		})
		var back quernv1.CounterServiceWatchResponse
		if err != nil || proto.Unmarshal(b, &back) != nil || !proto.Equal(&back, e.Message()) {
			t.Errorf("%v, %v", &back, err)
		}
	}
	if n.Load() != 1 {
		t.Errorf("encoded %d times", n.Load())
	}
	if first := e.Heartbeat(); first != e.Heartbeat() {
		t.Error("heartbeats are made again and again")
	}
	beat := e.Heartbeat().Message().(*quernv1.CounterServiceWatchResponse)
	if beat.GetEpoch() != 1 || beat.GetSequence() != 2 || beat.GetEvent() != nil || e.Heartbeat().After(e) {
		t.Errorf("%v", beat)
	}
}
