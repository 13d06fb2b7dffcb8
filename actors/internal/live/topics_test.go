package live_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/live"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var errLost = failure.New(failure.NotOwner, "lost")

func event(sequence uint64) *invoke.Event {
	return invoke.NewEvent(&quernv1.CounterServiceWatchResponse{Epoch: 1, Sequence: sequence})
}

// rig is a set with one watcher of the key "a", whose first event has the sequence 1.
type rig struct {
	live.Topics

	t     *testing.T
	table live.TopicTable
	topic *live.Topic
	// owns answers the next question before a heartbeat.
	owns  chan bool
	seen  chan uint64
	ended chan error
}

func watching(t *testing.T, withholds bool, test func(*rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		notifier := new(live.Notifier)
		notifier.Start()
		defer notifier.End()
		r := &rig{t: t, owns: make(chan bool), seen: make(chan uint64, 16), ended: make(chan error, 1)}
		r.Init(live.TopicsConfig{Notifier: notifier, PerKey: 2, PerShard: 3, Withholds: withholds})
		r.topic, _ = r.Add(&r.table, "a")
		w := live.Watch{First: event(1), Idle: time.Minute}
		w.Prove = func(context.Context, <-chan struct{}) (bool, error) { return <-r.owns, nil }
		w.Each = func(e *invoke.Event) error {
			r.seen <- e.Message().GetSequence()
			return nil
		}
		go func() { r.ended <- r.topic.Follow(t.Context(), w) }()
		r.want(1)
		test(r)
	})
}

// want checks the events that the watcher has received since the last call.
func (r *rig) want(sequences ...uint64) {
	r.t.Helper()
	synctest.Wait()
	var got []uint64
	for len(r.seen) > 0 {
		got = append(got, <-r.seen)
	}
	if !slices.Equal(got, sequences) {
		r.t.Errorf("the watcher has received %v, want %v", got, sequences)
	}
}

func TestAnEventWaitsForItsCommit(t *testing.T) {
	t.Parallel()
	watching(t, false, func(r *rig) {
		r.Encode(r.topic, event(2))
		r.want()
		r.Rollback()
		r.Committed()
		r.want()
		r.Encode(r.topic, event(3))
		r.Committed()
		r.want(3)
	})
}

func TestAWithheldEventEndsWithItsTopic(t *testing.T) {
	t.Parallel()
	watching(t, true, func(r *rig) {
		r.Publish(r.topic, event(2))
		r.want()
		r.Release()
		r.want(2)
		r.Publish(r.topic, event(3))
		r.End(errLost)
		r.Release()
		r.want()
		if err := <-r.ended; !errors.Is(err, errLost) {
			r.t.Errorf("the watch has ended with %v", err)
		}
		if r.Remove(r.topic) || r.Watchers() != 0 || r.table != nil {
			r.t.Errorf("%d watchers and the topics %v are left", r.Watchers(), r.table)
		}
	})
}

func TestAHeartbeatNeedsProof(t *testing.T) {
	t.Parallel()
	watching(t, false, func(r *rig) {
		r.owns <- false
		r.want()
		r.owns <- true
		r.want(1)
	})
}

func TestLimits(t *testing.T) {
	t.Parallel()
	watching(t, false, func(r *rig) {
		for i, try := range []struct {
			key  string
			fits bool
		}{{"a", true}, {"a", false}, {"b", true}, {"c", false}} {
			if _, err := r.Add(&r.table, try.key); (err == nil) != try.fits {
				r.t.Errorf("watcher %d: %v", i, err)
			}
		}
		first, second := r.Remove(r.topic), r.Remove(r.topic)
		if first || !second || r.Watchers() != 1 || len(r.table) != 1 {
			r.t.Errorf("removed: %t, %t; %d watchers and %d topics are left", first, second, r.Watchers(), len(r.table))
		}
	})
}
