package routing_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestCommandsForAnotherNode checks that the owner's replies to a forwarded batch reach the caller.
// Commands that the owner defers, or that are lost with the connection, go back to the caller.
// MaybeApplied is set if the commands may have been applied. Lost writes that have no numbers fail
// instead of going back.
func TestCommandsForAnotherNode(t *testing.T) {
	t.Parallel()
	session := handles.Session{ID: "0123456789abcdef", Number: 7}
	for name, test := range map[string]struct {
		session handles.Session
		window  uint32
		answer  *quernv1.StreamBatchReply // if nil, the connection breaks
		left    []uint32
		failed  int
		maybe   bool
	}{
		"answered": {session, 10, &quernv1.StreamBatchReply{Replies: [][]byte{{1}, {2}, {3}}}, nil, 0, false},
		"answered in part": {session, 10, &quernv1.StreamBatchReply{Replies: make([][]byte, 3), Later: []uint32{2}, Errors: []*quernv1.StreamPartError{
			{Part: 0, Error: &quernv1.StreamError{Reason: failure.NotOwner.String()}},
			{Part: 1, Error: &quernv1.StreamError{Reason: failure.Refused.String()}},
		}}, []uint32{0, 2}, 1, false},
		"lost":                        {session, 10, nil, []uint32{0, 1, 2}, 0, true},
		"behind a full window":        {session, 3, nil, []uint32{0, 1, 2}, 0, false},
		"numbers without a session":   {handles.Session{Number: 7}, 10, nil, []uint32{0, 1, 2}, 0, false},
		"lost writes without numbers": {handles.Session{}, 10, nil, nil, 3, true},
		"answered without numbers":    {handles.Session{}, 10, &quernv1.StreamBatchReply{Replies: [][]byte{{1}, {2}, {3}}}, nil, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := greeting(&quernv1.StreamHello{Node: "b", Shards: shards, Window: test.window, MaxFrameBytes: 1 << 20, ClusterId: inCluster[:], Batches: true})
				streams := []wire.Stream{s}
				n := alone(t, func(context.Context, string) (wire.Stream, error) {
					if len(streams) == 0 {
						return nil, errors.New("cut")
					}
					streams = nil
					return s, nil
				})
				n.Learn(1, routing.Owner{Node: "b", Addr: "b:1", Epoch: 1}, false)
				n.Submit(addOf(keyOf(1, 0)), time.Time{}, nothing{}) // opens the link; this add is never answered, so it keeps its slot in the window
				synctest.Wait()
				ended := make(ending, 1)
				c := &op.Commands{
					Origin: handles.Origin{Shard: 1}, Session: test.session, Done: ended,
					Methods: []*handles.Method{handles.CounterAdd}, Requests: [][]byte{{0}, {0}, {0}},
				}
				n.SubmitCommands(c)
				synctest.Wait()
				if test.answer != nil {
					test.answer.Id = 2
					b, err := proto.Marshal(&quernv1.GrainServiceStreamResponse{Batches: []*quernv1.StreamBatchReply{test.answer}})
					if err != nil {
						t.Error(err)
					}
					s.hello <- b
				} else {
					s.Close()
				}
				if err := <-ended; err != nil || !slices.Equal(c.Left, test.left) || len(c.Failed) != test.failed || c.MaybeApplied != test.maybe {
					t.Errorf("left %v, failed %v, maybe applied %v, %v", c.Left, c.Failed, c.MaybeApplied, err)
				}
				if got := string(c.Replies); name == "answered" && got != "\x12\x01\x01\x12\x01\x02\x12\x01\x03" {
					t.Errorf("replies %q", got)
				}
				n.end(t)
			})
		})
	}
}

// TestRefusalOfWhatWasPerhapsDone covers an operation whose first attempt is lost and whose retry
// is rejected. The error must be the same whether the first attempt was sent alone or in a batch.
func TestRefusalOfWhatWasPerhapsDone(t *testing.T) {
	t.Parallel()
	for _, maybe := range []bool{false, true} {
		_, a, _, _ := three(t)
		a.local.denied.Store(1)
		want := failure.Moving
		if maybe {
			want = failure.OutcomeUnknown
		}
		o := addOf(keyOf(0, 1))
		o.Placed, o.Passage = true, &handles.Passage{MaybeApplied: maybe}
		ended := make(ending, 1)
		a.SubmitList(&op.Submission{Op: *o, Deadline: time.Now().Add(20 * time.Millisecond), Done: ended})
		if err := <-ended; !errors.Is(err, want) {
			t.Errorf("maybe applied %v: %v", maybe, err)
		}
	}
}
