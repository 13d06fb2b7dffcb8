package grains_test

import (
	"testing"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/grains"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestReplyIsNoPartOfTheState checks that a reply is copied if the handler returns part of its
// state, so that an in-process caller can keep and modify the reply.
func TestReplyIsNoPartOfTheState(t *testing.T) {
	t.Parallel()
	extend := grains.Write[*durationpb.Duration, *durationpb.Duration]("Timer", "Extend")
	r := newRig(t, newStore(), grains.New("Timer",
		grains.OnWrite(extend, func(s *quernv1.CounterEvent, _ *grains.Turn, by *durationpb.Duration) (*durationpb.Duration, error) {
			if s.GetTtl() == nil {
				s.Ttl = new(durationpb.Duration)
			}
			s.Ttl.Seconds += by.GetSeconds()
			return s.GetTtl(), nil
		})))
	for want := int64(1); want <= 2; want++ {
		left, err := extend.Call(t.Context(), r, "k", &durationpb.Duration{Seconds: 1})
		if err != nil || left.GetSeconds() != want {
			t.Fatalf("%v, %v; want %d s", left, err, want)
		}
		left.Seconds = 100
	}
}

// TestAHandlerMayKeepItsMessages uses a state that cannot refer to a message, so the handler keeps them elsewhere.
func TestAHandlerMayKeepItsMessages(t *testing.T) {
	t.Parallel()
	var requests []*durationpb.Duration
	reused := new(durationpb.Duration)
	note := grains.Write[*durationpb.Duration, *durationpb.Duration]("Timer", "Note")
	r := newRig(t, newStore(), grains.New("Timer",
		grains.OnWrite(note, func(_ *durationpb.Duration, _ *grains.Turn, in *durationpb.Duration) (*durationpb.Duration, error) {
			requests = append(requests, in)
			reused.Seconds = in.GetSeconds()
			return reused, nil
		})))
	var replies []*durationpb.Duration
	for i := range int64(100) {
		reply, err := note.Call(t.Context(), r, "k", &durationpb.Duration{Seconds: i})
		if err != nil {
			t.Fatal(err)
		}
		replies = append(replies, reply)
	}
	for i := range int64(100) {
		if requests[i].GetSeconds() != i || replies[i].GetSeconds() != i {
			t.Fatalf("call %d has the request %v and the reply %v", i, requests[i], replies[i])
		}
	}
}

// TestAStateMayKeepItsRequest changes each request and reply after the call, which must not reach the state.
func TestAStateMayKeepItsRequest(t *testing.T) {
	t.Parallel()
	type list struct{ Rows [][]int }
	add := grains.Write[[]int, [][]int]("List", "Add")
	r := newRig(t, newStore(), grains.New("List",
		grains.OnWrite(add, func(s *list, _ *grains.Turn, row []int) ([][]int, error) {
			s.Rows = append(s.Rows, row)
			return s.Rows, nil
		})))
	for n := range 3 {
		row := []int{n}
		rows, err := add.Call(t.Context(), r, "k", row)
		if err != nil || len(rows) != n+1 {
			t.Fatalf("call %d returned %v, %v", n, rows, err)
		}
		for i := range rows {
			if rows[i][0] != i {
				t.Fatalf("call %d returned %v", n, rows)
			}
			rows[i][0] = -1
		}
		row[0] = -2
	}
}
