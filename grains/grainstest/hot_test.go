package grainstest_test

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// TestHotReceiver checks that a grain handles a burst of messages, even if the grain responds to
// each message with another message.
func TestHotReceiver(t *testing.T) {
	t.Parallel()
	const many = 3000
	type state struct{ Asked, Answered int }
	ask, answer := grains.Write[string, int]("Hot", "Ask"), grains.Write[int, int]("Hot", "Answer")
	begin, look := grains.Write[int, int]("Hot", "Begin"), grains.Read[struct{}, state]("Hot", "Look")
	ctx, w := t.Context(), grainstest.New(t, grains.New("Hot",
		grains.OnWrite(ask, func(s *state, t *grains.Turn, from string) (int, error) {
			s.Asked++
			answer.Send(t, from, 1)
			return 0, nil
		}),
		grains.OnWrite(answer, func(s *state, _ *grains.Turn, n int) (int, error) { s.Answered += n; return 0, nil }),
		grains.OnWrite(begin, func(_ *state, t *grains.Turn, n int) (int, error) {
			for range n {
				ask.Send(t, "hot", t.Key())
			}
			return n, nil
		}),
		grains.OnRead(look, func(s *state, _ *grains.View, _ struct{}) (state, error) { return *s, nil })))
	if _, err := begin.Call(ctx, w, "alice", many); err != nil {
		t.Fatal(err)
	}
	w.Advance(time.Minute)
	hot, err := look.Call(ctx, w, "hot", struct{}{})
	alice, err2 := look.Call(ctx, w, "alice", struct{}{})
	if hot.Asked != many || alice.Answered != many {
		t.Errorf("hot has %+v, alice %+v; %v, %v", hot, alice, err, err2)
	}
}

// TestClogged checks that once 1,000 messages are waiting behind a failing handler, their
// sender can send no more.
func TestClogged(t *testing.T) {
	t.Parallel()
	type state struct{ N int }
	take, send := grains.Write[int, int]("Clogged", "Take"), grains.Write[int, int]("Clogged", "Send")
	ctx, w := t.Context(), grainstest.New(t, grains.New("Clogged",
		grains.OnWrite(take, func(*state, *grains.Turn, int) (int, error) { return 0, errors.New("broken") }),
		grains.OnWrite(send, func(_ *state, t *grains.Turn, n int) (int, error) {
			for range n {
				take.Send(t, "broken", 0)
			}
			return n, nil
		})))
	for i, want := range []error{nil, nil, failure.Overloaded} {
		if _, err := send.Call(ctx, w, "alice", 500); !errors.Is(err, want) {
			t.Errorf("call %d: got %v, want %v", i, err, want)
		}
		w.Settle()
	}
	wantStuck(t, w, 1)
}
