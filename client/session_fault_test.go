package client_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/hidden"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestRepeatUnderALostSession retries two additions. The first is rejected because the session has
// expired. The stream then breaks before the second gets a reply. The second addition must not be
// resent in a new session, because it could then be applied twice.
func TestRepeatUnderALostSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newFakeNode(t)
		c, s := g.dial(client.Options{})
		one := add(c, t.Context())
		s.operation(sessionOne)
		two := add(c, t.Context())
		s.operation(sessionOne)
		s.Close()
		s = <-g.streams
		again := s.next().GetOperations()
		if len(again) != 2 {
			t.Fatalf("%d operations came again", len(again))
		}
		s.refuse(again[0], expired)
		synctest.Wait()
		s.Close()
		s = <-g.streams
		synctest.Wait()
		for _, got := range []<-chan result{one, two} {
			select {
			case r := <-got:
				if !errors.Is(r.err, failure.OutcomeUnknown) {
					t.Errorf("got %v", r)
				}
			default:
				t.Error("it waits for another session")
			}
		}
		end(c, s)
	})
}

// TestOpeningOfUnknownOutcome makes a request to open a session fail with an unknown outcome. The
// calls that are waiting for the session must still succeed.
func TestOpeningOfUnknownOutcome(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, s := newFakeNode(t).dial(client.Options{})
		got := add(c, t.Context())
		if m := s.next(); len(m.GetOpenSessions()) != 1 {
			t.Fatalf("got %v", m)
		}
		s.send(&quernv1.GrainServiceStreamResponse{Sessions: []*quernv1.StreamSession{
			{Error: &quernv1.StreamError{Reason: "OUTCOME_UNKNOWN", Code: failure.OutcomeUnknown.Code(), Unknown: true}},
		}})
		s.value(s.operation(sessionTwo), 1)
		if r := <-got; r != (result{1, nil}) {
			t.Errorf("got %v", r)
		}
		end(c, s)
	})
}

// TestFramesDoNotMixSessions checks that calls that are pending on one connection are not sent in
// a newer session that was opened on another connection.
func TestFramesDoNotMixSessions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newFakeNode(t)
		c, one := g.dial(client.Options{Connections: 2})
		two := <-g.streams
		synctest.Wait()
		adds := func(key string, n int) {
			for range n {
				go func() { _, _ = c.Counter(key).Add(t.Context(), 1) }()
				synctest.Wait()
			}
		}
		adds("former", 1) // opens a session
		one.grant(one.next(), sessionOne)
		synctest.Wait()
		two.hold = make(chan struct{})
		adds("former", 8)
		for refused := false; !refused; synctest.Wait() {
			for _, o := range one.next().GetOperations() {
				one.refuse(o, expired)
				refused = true
			}
		}
		for open := false; !open; {
			m := one.next()
			open = len(m.GetOpenSessions()) > 0
			one.grant(m, sessionTwo)
		}
		synctest.Wait()
		adds("latter", 8)
		close(two.hold)
		numbers, session := make(map[uint64]int), map[*fakeStream]string{}
		for deadline := time.Now().Add(time.Second); time.Now().Before(deadline); {
			of, m := one, (*quernv1.GrainServiceStreamRequest)(nil)
			select {
			case m = <-one.in:
			case m = <-two.in:
				of = two
			case <-time.After(100 * time.Millisecond):
			}
			for _, s := range m.GetSessions() {
				session[of] = string(s.GetId())
			}
			for _, o := range m.GetOperations() {
				if session[of] == sessionTwo {
					numbers[o.GetNumber()]++
				}
			}
		}
		for n := range uint64(len(numbers)) {
			if numbers[n+1] != 1 {
				t.Errorf("%d operations have the number %d of the later session", numbers[n+1], n+1)
			}
		}
		if len(numbers) < 12 {
			t.Fatalf("the test shows nothing: %d operations", len(numbers))
		}
		one.Close()
		two.Close()
		_ = c.Close()
	})
}

// TestIdlePingsAreNoSilence checks that an operation gets the full timeout after an idle period in
// which the node responded to pings.
func TestIdlePingsAreNoSilence(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, s := newFakeNode(t).dial(client.Options{})
		got := add(c, t.Context())
		s.value(s.operation(sessionOne), 1)
		<-got
		next := make(chan *quernv1.GrainServiceStreamRequest)
		go func() { next <- s.next() }() // responds to pings
		time.Sleep(19*time.Second + time.Second/4)
		got = add(c, t.Context())
		o := (<-next).GetOperations()[0]
		time.Sleep(900 * time.Millisecond)
		s.value(o, 2)
		if r := <-got; r != (result{2, nil}) {
			t.Errorf("got %v", r)
		}
		if st := c.Stats(); st.Connects != 1 || st.Retries != 0 {
			t.Errorf("the stream was given up: %+v", st)
		}
		end(c, s)
	})
}

// TestSilenceAfterAnOpening checks that the client detects a silent node equally quickly whether
// the client is waiting for a session or for a reply.
func TestSilenceAfterAnOpening(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newFakeNode(t)
		c, _ := g.dial(client.Options{})
		begun := time.Now()
		got := add(c, t.Context())
		s := <-g.streams
		if waited := time.Since(begun); waited > 4*time.Second {
			t.Errorf("the stream was left after %v", waited)
		}
		s.value(s.operation(sessionOne), 1)
		if r := <-got; r != (result{1, nil}) {
			t.Errorf("got %v", r)
		}
		end(c, s)
	})
}

// TestFirstStreamIsTriedAgain checks that the client retries opening its first stream until it
// succeeds or the context is done, unless FailFast is set.
func TestFirstStreamIsTriedAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newFakeNode(t)
		g.fail(errRefused)
		time.AfterFunc(time.Second, func() { g.fail(nil) })
		c, s := g.dial(client.Options{})
		end(c, s)
		g.fail(errRefused)
		if _, err := hidden.Of[client.Client]().Over(t.Context(), g.open, client.Options{FailFast: true}); !errors.Is(err, client.ErrUnreachable) || !errors.Is(err, errRefused) {
			t.Errorf("got %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := hidden.Of[client.Client]().Over(ctx, g.open, client.Options{}); !errors.Is(err, client.ErrUnreachable) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
	})
}
