package client_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func addTo(ctx context.Context, c *client.Client, key string, delta int64) <-chan result {
	got := make(chan result, 1)
	go func() {
		v, err := c.Counter(key).Add(ctx, delta)
		got <- result{v, err}
	}()
	return got
}

// batch returns the client's next batch. If the client requests a session first, the method
// opens one with the given id.
func (s *fakeStream) batch(session string) *quernv1.StreamBatch {
	s.t.Helper()
	for {
		m := s.next()
		s.grant(m, session)
		if len(m.GetOperations()) > 0 || len(m.GetBatches()) > 1 {
			s.t.Fatalf("%d operations and %d batches were sent", len(m.GetOperations()), len(m.GetBatches()))
		}
		if len(m.GetBatches()) > 0 {
			return m.GetBatches()[0]
		}
	}
}

// resent returns the client's next n operations, which must be marked as resent.
func (s *fakeStream) resent(n int) (all []*quernv1.StreamOperation) {
	s.t.Helper()
	for len(all) < n {
		all = append(all, s.next().GetOperations()...)
	}
	for _, o := range all {
		if info, _ := callinfo.Decode(o.GetInfo()); !info.IsResent() {
			s.t.Errorf("the number %d is not marked as resent", o.GetNumber())
		}
	}
	return all
}

// answerResent expects an addition for each number, with the key that together has given it. The reply is the number.
func (s *fakeStream) answerResent(numbers ...uint64) {
	s.t.Helper()
	for i, o := range s.resent(len(numbers)) {
		var q quernv1.CounterServiceAddRequest
		err := proto.Unmarshal(o.GetRequest(), &q)
		if err != nil || o.GetNumber() != numbers[i] || q.GetKey() != string(rune('a'+numbers[i]-3)) {
			s.t.Errorf("the client resent the key %q with the number %d, want %d; error %v", q.GetKey(), o.GetNumber(), numbers[i], err)
		}
		s.value(o, int64(numbers[i]))
	}
}

// answer replies to a batch of additions. Each reply is either a value or the reason for a
// failure.
func (s *fakeStream) answer(b *quernv1.StreamBatch, answers ...any) {
	reply := &quernv1.StreamBatchReply{Id: b.GetId()}
	for place, answer := range answers {
		var encoded []byte
		switch answer := answer.(type) {
		case int:
			encoded, _ = proto.Marshal(&quernv1.CounterServiceAddResponse{Value: int64(answer)})
		case failure.Reason:
			reply.Errors = append(reply.Errors, &quernv1.StreamPartError{Part: uint32(place), Error: &quernv1.StreamError{Reason: answer.String(), Message: "no"}})
		default: // the reply comes later
			reply.Later = append(reply.Later, uint32(place))
		}
		reply.Replies = append(reply.Replies, encoded)
	}
	s.send(&quernv1.GrainServiceStreamResponse{
		Origins: []*quernv1.StreamOrigin{{Node: "n", Epoch: 7}}, Batches: []*quernv1.StreamBatchReply{reply},
	})
}

// This helper starts one caller per context while the stream is busy sending an earlier addition,
// so that the new calls share the next frame. The first caller adds 1 to the key "a", the second
// adds 2 to "b", and so on. The helper returns the resulting batch, whose sequence numbers start
// at 3.
func together(t *testing.T, ctxs ...context.Context) (*fakeNode, *client.Client, *fakeStream, *quernv1.StreamBatch, []<-chan result) {
	t.Helper()
	g := newFakeNode(t)
	g.batches = true
	c, s := g.dial(client.Options{})
	one := addTo(t.Context(), c, "first", 1)
	s.answer(s.batch(sessionOne), 1)
	if r := <-one; r.err != nil {
		t.Fatal(r.err)
	}
	hold := make(chan struct{})
	s.hold = hold
	busy := addTo(t.Context(), c, "first", 1)
	synctest.Wait()
	var got []<-chan result
	for i, ctx := range ctxs {
		got = append(got, addTo(ctx, c, string(rune('a'+i)), int64(i+1)))
		synctest.Wait()
	}
	close(hold)
	synctest.Wait()
	s.hold = nil
	s.answer(s.batch(sessionOne), 2)
	<-busy
	b := s.batch(sessionOne)
	if numbersOf(t, b)[0] != 3 || len(b.GetRequests()) != len(ctxs) {
		t.Fatalf("%d requests under the number %d", len(b.GetRequests()), numbersOf(t, b)[0])
	}
	return g, c, s, b, got
}

// commandsOf returns the commands of a batch.
func commandsOf(t *testing.T, b *quernv1.StreamBatch) []wire.Command {
	t.Helper()
	encoded, err := proto.Marshal(b)
	if err != nil {
		t.Fatal(err)
	}
	var in wire.Batch
	if err := wire.ReadBatch(encoded, &in); err != nil {
		t.Fatalf("%v is not a batch: %v", b, err)
	}
	return in.Commands
}

// numbersOf returns the sequence numbers of a batch.
func numbersOf(t *testing.T, b *quernv1.StreamBatch) (numbers []uint64) {
	t.Helper()
	for _, c := range commandsOf(t, b) {
		numbers = append(numbers, c.Number)
	}
	return numbers
}

// keysOf returns the keys of a batch of additions.
func keysOf(t *testing.T, b *quernv1.StreamBatch) (keys []string) {
	t.Helper()
	for _, request := range b.GetRequests() {
		var q quernv1.CounterServiceAddRequest
		if err := proto.Unmarshal(request, &q); err != nil {
			t.Fatal(err)
		}
		keys = append(keys, q.GetKey())
	}
	return keys
}

func hasValues(t *testing.T, got []<-chan result, want ...int64) {
	t.Helper()
	for i, one := range got {
		if r := <-one; r.err != nil || r.value != want[i] {
			t.Errorf("add %d: %d and %v, want %d", i, r.value, r.err, want[i])
		}
	}
}

func TestCallersShareABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, c, s, b, got := together(t, t.Context(), t.Context(), t.Context())
		if keys := keysOf(t, b); !slices.Equal(keys, []string{"a", "b", "c"}) {
			t.Errorf("keys %v", keys)
		}
		s.answer(b, 11, 12, 13)
		hasValues(t, got, 11, 12, 13)
		if st := c.Stats(); st.Operations != 5 || st.Failed != 0 || st.Retries != 0 {
			t.Errorf("%+v", st)
		}
		last := addTo(t.Context(), c, "z", 1)
		if b = s.batch(sessionOne); numbersOf(t, b)[0] != 6 || commandsOf(t, b)[0].Settled != 5 {
			t.Errorf("the next number is %d, settled are %d", numbersOf(t, b)[0], commandsOf(t, b)[0].Settled)
		}
		s.answer(b, 1)
		<-last
		_ = c.Close()
	})
}

// TestKeyedWritesShareABatch checks that writes with idempotency keys share a batch with other
// writes, but have no sequence numbers. It also checks that such a write is sent again if its
// outcome is unknown.
func TestKeyedWritesShareABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, c, s, b, got := together(t, t.Context())
		s.answer(b, 1)
		hasValues(t, got, 1)
		batch := handles.NewBatch(c)
		x, y, z := batch.CounterAdd("x", 1).IdempotencyKey("i"), batch.CounterAdd("y", 1), batch.CounterAdd("z", 1).IdempotencyKey("j")
		done := make(chan error, 1)
		go func() { done <- batch.Do(t.Context()) }()
		b = s.batch(sessionOne)
		if !slices.Equal(keysOf(t, b), []string{"x", "y", "z"}) || !slices.Equal(numbersOf(t, b), []uint64{0, 4, 0}) {
			t.Fatalf("the client sent %v with the numbers %v", keysOf(t, b), numbersOf(t, b))
		}
		s.answer(b, 11, 12, failure.OutcomeUnknown)
		if b = s.batch(sessionOne); !slices.Equal(keysOf(t, b), []string{"z"}) || numbersOf(t, b)[0] != 0 {
			t.Errorf("the retry is %v", b)
		}
		s.answer(b, 13)
		<-done
		for i, answer := range []handles.CounterAnswer{x, y, z} {
			if v, err := answer.Value(); v != int64(11+i) || err != nil {
				t.Errorf("add %d: got %d, %v", i, v, err)
			}
		}
		_ = c.Close()
	})
}

// TestAnswerThatWaits checks that a call in a batch completes without waiting for the calls whose
// replies come later.
func TestAnswerThatWaits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, c, s, b, got := together(t, t.Context(), t.Context(), t.Context())
		s.answer(b, 11, "later", 13)
		hasValues(t, []<-chan result{got[0], got[2]}, 11, 13)
		reply, _ := proto.Marshal(&quernv1.CounterServiceAddResponse{Value: 12})
		s.send(&quernv1.GrainServiceStreamResponse{Replies: []*quernv1.StreamReply{{Id: b.GetId(), Place: 1, Reply: reply}}})
		hasValues(t, got[1:2], 12)
		_ = c.Close()
	})
}

// TestLostAnswerOfABatch checks that each addition is resent with its original sequence number. A
// call whose caller has given up is not resent and has an unknown outcome.
func TestLostAnswerOfABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		g, c, s, _, got := together(t, t.Context(), ctx, t.Context())
		cancel()
		if r := <-got[1]; failure.OutcomeOf(r.err) != failure.Unknown || !errors.Is(r.err, context.Canceled) {
			t.Errorf("who has left got %v", r.err)
		}
		s.cancel()
		s = <-g.streams
		s.answerResent(3, 5)
		hasValues(t, []<-chan result{got[0], got[2]}, 3, 5)
		_ = c.Close()
	})
}

// TestOneOfABatchFails checks that only the call with a retryable error is retried, and that the
// retry has the original sequence number.
func TestOneOfABatchFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, c, s, b, got := together(t, t.Context(), t.Context(), t.Context())
		s.answer(b, 11, failure.Overflow, failure.StoreUnavailable)
		hasValues(t, got[:1], 11)
		if r := <-got[1]; !errors.Is(r.err, failure.Overflow) {
			t.Errorf("%v", r.err)
		}
		if b = s.batch(sessionOne); numbersOf(t, b)[0] != 5 || commandsOf(t, b)[0].Settled != 4 {
			t.Errorf("again under the number %d, settled are %d", numbersOf(t, b)[0], commandsOf(t, b)[0].Settled)
		}
		s.answer(b, 13)
		hasValues(t, got[2:], 13)
		_ = c.Close()
	})
}

// TestSessionOfABatchExpired checks that additions that were rejected because their session
// expired are resent in a new session.
func TestSessionOfABatchExpired(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, c, s, b, got := together(t, t.Context(), t.Context())
		s.answer(b, failure.SessionExpired, failure.SessionExpired)
		done := 0
		for done < 2 {
			b = s.batch(sessionTwo)
			if numbersOf(t, b)[0] != uint64(done+1) {
				t.Errorf("the number %d of the new session", numbersOf(t, b)[0])
			}
			answers := []any{}
			for range b.GetRequests() {
				done++
				answers = append(answers, done)
			}
			s.answer(b, answers...)
		}
		hasValues(t, got, 1, 2)
		_ = c.Close()
	})
}

// TestSessionIsReopenedForWaitingCalls checks that a call that is waiting for a sequence number gets
// a new session, even if none of the calls that found the old session expired can be resent.
func TestSessionIsReopenedForWaitingCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const window = 1024
		g := newFakeNode(t)
		g.batches = true
		c, s := g.dial(client.Options{})
		for range window + 1 {
			addTo(t.Context(), c, "k", 1)
		}
		for sent := 0; sent < window; {
			b := s.batch(sessionOne)
			s.answer(b, slices.Repeat([]any{failure.OutcomeUnknown}, len(b.GetRequests()))...)
			sent += len(b.GetRequests())
		}
		for _, o := range s.resent(1) {
			s.refuse(o, &quernv1.StreamError{Reason: failure.SessionExpired.String()})
		}
		for began := time.Now(); len(s.next().GetOpenSessions()) == 0; {
			if time.Since(began) > time.Second {
				t.Fatal("the client has not asked for a new session")
			}
		}
		_ = c.Close()
	})
}

// TestShortAnswerToABatch checks that the client ends the stream if a batch gets too few replies,
// because the replies cannot be matched to their calls.
func TestShortAnswerToABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g, c, s, b, got := together(t, t.Context(), t.Context())
		s.answer(b, 11)
		s = <-g.streams
		s.answerResent(3, 4)
		hasValues(t, got, 3, 4)
		_ = c.Close()
	})
}

// TestCallerLeavesBeforeItsAddIsSent checks that the abandoned call is not sent and leaves no gap
// in the sequence numbers.
func TestCallerLeavesBeforeItsAddIsSent(t *testing.T) {
	t.Parallel()
	for _, others := range []int{0, 2} {
		synctest.Test(t, func(t *testing.T) {
			g := newFakeNode(t)
			g.batches = true
			c, s := g.dial(client.Options{})
			one := addTo(t.Context(), c, "first", 1)
			s.answer(s.batch(sessionOne), 1)
			<-one
			hold := make(chan struct{})
			s.hold = hold
			one = addTo(t.Context(), c, "first", 1)
			synctest.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			abandoned := addTo(ctx, c, "a", 1)
			synctest.Wait()
			var got []<-chan result
			for range others {
				got = append(got, addTo(t.Context(), c, "b", 1))
				synctest.Wait()
			}
			if r := <-abandoned; !errors.Is(r.err, context.DeadlineExceeded) {
				t.Errorf("who has left got %v", r.err)
			}
			close(hold)
			synctest.Wait()
			s.hold = nil
			s.answer(s.batch(sessionOne), 2)
			<-one
			if others > 0 {
				b := s.batch(sessionOne)
				if keys := keysOf(t, b); !slices.Equal(keys, []string{"b", "b"}) || numbersOf(t, b)[0] != 3 || b.GetTimeoutMs() != 0 {
					t.Errorf("keys %v under %d, within %d ms", keys, numbersOf(t, b)[0], b.GetTimeoutMs())
				}
				s.answer(b, 1, 2)
			}
			hasValues(t, got, 1, 2)
			last := addTo(t.Context(), c, "z", 1)
			b := s.batch(sessionOne)
			if want := uint64(3 + others); numbersOf(t, b)[0] != want || commandsOf(t, b)[0].Settled != want-1 {
				t.Errorf("the next number is %d, settled are %d", numbersOf(t, b)[0], commandsOf(t, b)[0].Settled)
			}
			s.answer(b, 1)
			<-last
			_ = c.Close()
		})
	}
}

// TestMethodsOfABatch checks that each request in a batch has its own method, and that reads are
// not numbered.
func TestMethodsOfABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newFakeNode(t)
		g.batches = true
		c, s := g.dial(client.Options{})
		done := make(chan error, 1)
		all := handles.NewBatch(c)
		read, added, put := all.CounterGet("a"), all.CounterAdd("b", 1), all.MapPut("c", []byte("v"))
		again := all.CounterAdd("d", 1)
		go func() { done <- all.Do(t.Context()) }()
		var numbers []uint64
		for seen := 0; seen < 4; {
			m := s.next()
			s.grant(m, sessionOne)
			for _, b := range m.GetBatches() {
				numbers = append(numbers, numbersOf(t, b)...)
				answers := make([]any, len(b.GetRequests()))
				for i := range answers {
					seen++
					answers[i] = 40 + seen
				}
				s.answer(b, answers...)
			}
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		for _, a := range []handles.CounterAnswer{read, added, again} {
			if v, err := a.Value(); v < 41 || v > 44 || err != nil {
				t.Errorf("%d, %v", v, err)
			}
		}
		if v, err := put.Version(); v == 0 || err != nil {
			t.Errorf("version %d, %v", v, err)
		}
		if !slices.Equal(numbers, []uint64{0, 1, 2, 3}) {
			t.Errorf("numbers %v", numbers)
		}
		_ = c.Close()
	})
}

// TestQueueBeyondTheNumbersOfASession checks that all calls that waited for a stream are sent,
// even if the session's window is too small to hold them all.
func TestQueueBeyondTheNumbersOfASession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const calls = 3000
		g := newFakeNode(t)
		g.batches, g.window = true, 4096
		c, s := g.dial(client.Options{KeepAlive: -1})
		defer c.Close()
		one := addTo(t.Context(), c, "first", 1)
		s.answer(s.batch(sessionOne), 1)
		<-one
		g.fail(errRefused)
		s.Close()
		synctest.Wait()
		b, done := handles.NewBatch(c), make(chan error, 1)
		for range calls {
			b.MapPut("k", make([]byte, 100))
		}
		go func() { done <- b.Do(t.Context()) }()
		synctest.Wait()
		g.fail(nil)
		s = <-g.streams
		for sent := 0; sent < calls; {
			for _, batch := range s.next().GetBatches() {
				sent += len(batch.GetRequests())
				s.answer(batch, slices.Repeat([]any{1}, len(batch.GetRequests()))...)
			}
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// TestMetadataTravelsWithSingleOperations checks that a node that takes no batches gets the metadata
// of a call, also when it is retried, but neither its user nor the metadata of an earlier call. A call
// with invalid metadata is not sent at all.
func TestMetadataTravelsWithSingleOperations(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, s := newFakeNode(t).dial(client.Options{})
		info := callinfo.Info{User: "ann"}
		info.SetMeta("tenant", "blue")
		got := []<-chan result{addTo(callinfo.With(t.Context(), &info), c, "a", 1)}
		s.refuse(s.operation(sessionOne), overloaded)
		o := s.operation(sessionOne)
		if sent, err := callinfo.Decode(o.GetInfo()); err != nil || sent == nil || sent.Meta != info.Meta || sent.User != "" {
			t.Errorf("the retry carries %+v, error %v", sent, err)
		}
		s.value(o, 2)
		hasValues(t, got, 2)
		var invalid callinfo.Info
		invalid.Fail(failure.New(failure.Limit, "too much metadata"))
		if r := <-addTo(callinfo.With(t.Context(), &invalid), c, "a", 1); !errors.Is(r.err, failure.Limit) {
			t.Errorf("a call with invalid metadata ended with %v", r.err)
		}
		got[0] = addTo(t.Context(), c, "a", 1)
		o = s.operation(sessionOne)
		if len(o.GetInfo()) > 0 {
			t.Errorf("the next call carries %q", o.GetInfo())
		}
		s.value(o, 3)
		hasValues(t, got, 3)
		_ = c.Close()
	})
}
