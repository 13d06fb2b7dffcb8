package routing_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var errMoving = failure.New(failure.Moving, "it moves").After(time.Millisecond)

// TestGivenUpAfterAMove covers a waiting operation that the local runtime rejects synchronously
// during a handover. The operation then waits at the next owner, and a later cancellation must
// reach that node.
func TestGivenUpAfterAMove(t *testing.T) {
	t.Parallel()
	w, a, _, _ := three(t)
	key := keyOf(0, 0)
	w.mu.Lock()
	w.lock(key).held = true
	w.mu.Unlock()
	a.local.moving.Store(true)
	ended := make(chan error, 1)
	cancel := a.SubmitWait(acquireOf(key), time.Time{}, completer(func(_ uint64, err error) { ended <- err }))
	w.give("b", 0)
	until(t, func() bool { return w.waiters(key) == 1 })
	cancel(true)
	if err := <-ended; !errors.Is(err, failure.Canceled) {
		t.Errorf("given up: %v", err)
	}
	until(t, func() bool { return w.waiters(key) == 0 })
}

// TestUnaryCallFollowsAMove covers an operation that has come over HTTP, so that no stream passes it to Again.
func TestUnaryCallFollowsAMove(t *testing.T) {
	t.Parallel()
	w, a, _, _ := three(t)
	key := keyOf(0, 0)
	a.local.moving.Store(true)
	ended := make(chan error, 2)
	done := completer(func(_ uint64, err error) { ended <- err })
	a.Submit(addOf(key), time.Time{}, done)
	a.SubmitWait(addOf(key), time.Time{}, done)
	w.give("b", 0)
	if err := errors.Join(<-ended, <-ended); err != nil || w.value(key) != 2 {
		t.Errorf("got %v and the value %d, want 2", err, w.value(key))
	}
}

// TestWaitMovesOften checks that a waiting operation gets the same time limit for each move of its
// shard.
func TestWaitMovesOften(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := alone(t, nil)
		defer n.end(t)
		taken := make(chan hung, 1)
		n.local.hang.Store(&taken)
		n.own(1, 1)
		ended := make(chan error, 1)
		n.SubmitWait(acquireOf(keyOf(1, 0)), time.Time{}, completer(func(_ uint64, err error) { ended <- err }))
		for epoch := range uint64(3) {
			time.Sleep(routing.MaxRetryTime + time.Second)
			n.own(1, epoch+2)
			select {
			case h := <-taken:
				h.done.Completed(epoch+1, errMoving)
			case err := <-ended:
				t.Fatalf("move %d: %v", epoch+1, err)
			}
			synctest.Wait()
		}
		time.Sleep(2 * time.Second)
		begin := time.Now()
		for over := false; !over; {
			select {
			case h := <-taken:
				h.done.Completed(4, errMoving)
			case err := <-ended:
				over = true
				if took := time.Since(begin); !errors.Is(err, failure.Moving) || took < routing.MaxRetryTime || took > routing.MaxRetryTime+time.Second {
					t.Errorf("%v after %v", err, took)
				}
			}
		}
	})
}

func TestWaitForALockRunsThroughMoves(t *testing.T) {
	t.Parallel()
	for name, submit := range map[string]func(*node, *handles.Operation){
		"Invoke":     func(n *node, op *handles.Operation) { _ = n.Invoke(context.Background(), op) },
		"SubmitWait": func(n *node, op *handles.Operation) { n.SubmitWait(op, time.Time{}, completer(func(uint64, error) {})) },
	} {
		synctest.Test(t, func(t *testing.T) {
			n := alone(t, nil)
			defer n.end(t)
			taken := make(chan hung, 1)
			n.local.hang.Store(&taken)
			n.own(1, 1)
			go submit(n, acquireOf(keyOf(1, 0)))
			for epoch, want := range []time.Duration{time.Minute, 35 * time.Second, 10 * time.Second, time.Millisecond} {
				h := <-taken
				q, _ := h.op.Request.(*quernv1.LockServiceAcquireRequest)
				if got := q.GetWait().AsDuration(); got <= 0 || got > want || got < want-time.Second {
					t.Errorf("%s: try %d waits for %v, want %v", name, epoch+1, got, want)
				}
				time.Sleep(25 * time.Second)
				n.own(1, uint64(epoch+2))
				h.done.Completed(uint64(epoch+1), errMoving)
			}
			(<-taken).done.Completed(5, nil)
		})
	}
}

// numbered gives an operation a sequence number in a session that every node knows.
func (n *node) numbered(op *handles.Operation, number uint64) *handles.Operation {
	n.testCluster.mu.Lock()
	defer n.testCluster.mu.Unlock()
	if n.testCluster.sessions["s"] == nil {
		n.testCluster.sessions["s"] = make(map[uint64]proto.Message)
	}
	op.Session = invoke.Session{ID: "s", Number: number, Waits: op.MayWait()}
	return op
}

// TestWaitOutlivesItsOwners checks that a waiting operation with a sequence number is resent no
// matter how many owners fail, whereas a non-waiting operation is eventually failed.
func TestWaitOutlivesItsOwners(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := alone(t, func(context.Context, string) (wire.Stream, error) { return newSilentStream(), nil })
		n.Learn(1, routing.Owner{Node: "b", Addr: "b:1", Epoch: 1}, false)
		waits, adds := make(chan error, 1), make(chan error, 1)
		n.SubmitWait(n.numbered(acquireOf(keyOf(1, 0)), 1), time.Time{}, completer(func(_ uint64, err error) { waits <- err }))
		n.Submit(n.numbered(addOf(keyOf(1, 0)), 1), time.Time{}, completer(func(_ uint64, err error) { adds <- err }))
		time.Sleep(5 * (routing.Silence + time.Second))
		select {
		case err := <-waits:
			t.Errorf("the wait ended with %v", err)
		default:
			n.own(1, 9)
			time.Sleep(2 * routing.Silence)
			if err := <-waits; err != nil {
				t.Error(err)
			}
		}
		if err := <-adds; !errors.Is(err, failure.OutcomeUnknown) {
			t.Errorf("what does not wait: %v", err)
		}
		n.end(t)
	})
}

// greeting returns a stream that sends the given hello and nothing else.
func greeting(h *quernv1.StreamHello) *silentStream {
	s := newSilentStream()
	<-s.hello
	b, _ := wire.AppendHello(nil, h)
	s.hello <- b
	return s
}

// TestRepeatThatCannotBeSent covers a retry that is too large for the next owner's frames, after
// the previous owner may have applied the operation.
func TestRepeatThatCannotBeSent(t *testing.T) {
	t.Parallel()
	for name, window := range map[string]uint32{"at once": 100, "behind a full window": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				next := greeting(&quernv1.StreamHello{Node: "b", Shards: shards, Window: window, MaxFrameBytes: 1024, ClusterId: inCluster[:]})
				first := newSilentStream()
				streams := []*silentStream{first, next}
				n := alone(t, func(context.Context, string) (wire.Stream, error) {
					if len(streams) == 0 {
						return nil, errors.New("cut")
					}
					s := streams[0]
					streams = streams[1:]
					return s, nil
				})
				n.Learn(1, routing.Owner{Node: "b", Addr: "b:1", Epoch: 1}, false)
				small, large := make(ending, 1), make(ending, 1)
				n.Submit(n.numbered(addOf(keyOf(1, 0)), 1), time.Time{}, small)
				op := n.numbered(addOf(strings.Repeat("k", 2000)), 2)
				op.Placed, op.Origin.Shard = true, 1
				n.Submit(op, time.Time{}, large)
				synctest.Wait()
				first.Close()
				time.Sleep(time.Second / 2)
				b, err := proto.Marshal(&quernv1.GrainServiceStreamResponse{Replies: []*quernv1.StreamReply{{Id: 1}}})
				if err != nil {
					t.Error(err)
				}
				next.hello <- b
				if err := <-small; err != nil {
					t.Errorf("what fits: %v", err)
				}
				if err := <-large; !errors.Is(err, failure.OutcomeUnknown) {
					t.Errorf("what does not: %v", err)
				}
				n.end(t)
			})
		})
	}
}

// TestRefusalOfARepeat checks how a rejected retry is reported. A kind's refusal is the recorded
// result for the sequence number, however many attempts there were. Any other error from the owner
// says nothing about earlier attempts.
func TestRefusalOfARepeat(t *testing.T) {
	t.Parallel()
	for reason, want := range map[failure.Reason]failure.Reason{
		failure.Refused: failure.Refused, failure.Limit: failure.Limit, failure.UnknownMethod: failure.OutcomeUnknown,
	} {
		t.Run(reason.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				first, next := newSilentStream(), newSilentStream()
				streams := []*silentStream{first, next}
				n := alone(t, func(context.Context, string) (wire.Stream, error) {
					if len(streams) == 0 {
						return nil, errors.New("cut")
					}
					s := streams[0]
					streams = streams[1:]
					return s, nil
				})
				n.Learn(1, routing.Owner{Node: "b", Addr: "b:1", Epoch: 1}, false)
				ended := make(ending, 1)
				n.Submit(n.numbered(addOf(keyOf(1, 0)), 1), time.Time{}, ended)
				synctest.Wait()
				first.Close()
				time.Sleep(time.Second / 2)
				b, err := proto.Marshal(&quernv1.GrainServiceStreamResponse{Replies: []*quernv1.StreamReply{{
					Id: 1, Error: &quernv1.StreamError{Reason: reason.String(), Code: reason.Code()},
				}}})
				if err != nil {
					t.Error(err)
				}
				next.hello <- b
				if err := <-ended; !errors.Is(err, want) {
					t.Errorf("%v, want %v", err, want)
				}
				n.end(t)
			})
		})
	}
}

// This channel receives the result of an operation.
type ending chan error

func (e ending) Completed(_ uint64, err error) { e <- err }

// TestBulkOfAMovingShard checks that a bulk add without a sequence number is queued during a move,
// like a single add. The bulk add must be queued whether all or only some of its keys are moving,
// and no matter how it was submitted.
func TestBulkOfAMovingShard(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]client.Options{"stream": {Patience: -1}, "unary": {Unary: true}, "itself": {}} {
		for parts, keys := range map[string][]string{"whole": {keyOf(0, 1), keyOf(0, 2)}, "in parts": {keyOf(0, 1), keyOf(1, 1), keyOf(0, 2)}} {
			t.Run(name+", "+parts, func(t *testing.T) {
				t.Parallel()
				w, a, _, _ := three(t)
				ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
				defer cancel()
				send := a.Invoke
				if name != "itself" {
					send = a.dial(t, o).Invoke
				}
				a.local.moving.Store(true)
				out := &quernv1.CounterServiceAddManyResponse{}
				ended := make(ending, 1)
				go func() {
					ended <- send(ctx, &handles.Operation{
						Method: invoke.CounterAddMany, Request: &quernv1.CounterServiceAddManyRequest{Keys: keys}, Reply: out,
					})
				}()
				until(t, func() bool { return a.local.calls.Load() > 0 })
				w.give("c", 0)
				if err := <-ended; err != nil || len(out.GetFailures()) > 0 || len(out.GetValues()) != len(keys) {
					t.Errorf("%v, %v", out, err)
				}
				for _, key := range keys {
					if got := w.value(key); got != 1 {
						t.Errorf("%s is %d", key, got)
					}
				}
			})
		}
	}
}

// TestInvokeAllDuringAMove checks that the operations of InvokeAll are also queued during a move.
func TestInvokeAllDuringAMove(t *testing.T) {
	t.Parallel()
	w, a, _, _ := three(t)
	a.local.moving.Store(true)
	ops := []*handles.Operation{addOf(keyOf(0, 0)), addOf(keyOf(1, 0))}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		a.InvokeAll(t.Context(), ops)
	}()
	until(t, func() bool { return a.local.calls.Load() > 0 })
	w.give("c", 0)
	<-ended
	for _, op := range ops {
		if op.Err != nil || w.value(op.Key) != 1 {
			t.Errorf("%s is %d, %v", op.Key, w.value(op.Key), op.Err)
		}
	}
}
