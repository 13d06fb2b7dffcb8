package client_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/wire/callinfo"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestCallSaysThatItIsResent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newFakeNode(t)
		g.batches = true
		c, s := g.dial(client.Options{})
		defer c.Close()
		go grains.Read[int, int]("Bomb", "Get").Call(t.Context(), c, "k", 0) //nolint:errcheck // fails at the end
		if first := s.next(); len(first.GetBatches()) != 1 {
			t.Fatalf("the first try is not in a batch: %v", first)
		}
		s.Close()
		s = <-g.streams
		again := s.operation(sessionOne)
		if info, _ := callinfo.Decode(again.GetInfo()); !info.IsResent() {
			t.Errorf("the second try has the information %+v", info)
		}
		s.reply(again, new(quernv1.GrainReply))
	})
}

func TestAddSaysThatItIsResent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newFakeNode(t)
		c, s := g.dial(client.Options{})
		defer c.Close()
		result := add(c, t.Context())
		if first := s.operation(sessionOne); len(first.GetInfo()) != 0 {
			t.Errorf("the first try has the information %x", first.GetInfo())
		}
		s.Close()
		s = <-g.streams
		again := s.operation(sessionOne)
		if info, _ := callinfo.Decode(again.GetInfo()); !info.IsResent() {
			t.Errorf("the second try has the information %+v", info)
		}
		s.value(again, 1)
		<-result
	})
}

func TestARefusedRetryIsNotRetriedAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, s := newFakeNode(t).dial(client.Options{})
		defer c.Close()
		result := make(chan error, 1)
		go func() {
			_, err := grains.Write[int, int]("Limit", "Take").IdempotencyKey("k").Call(t.Context(), c, "k", 0)
			result <- err
		}()
		doubt := tag.Refused.On(failure.New(failure.OutcomeUnknown, "in doubt"))
		s.refuse(s.operation(sessionOne), &quernv1.StreamError{Reason: doubt.Reason.String(), Details: tag.Details(doubt), RetryAfterMs: 50})
		synctest.Wait()
		if len(result) == 0 || !errors.Is(<-result, failure.OutcomeUnknown) {
			t.Error("the call has not ended with an unknown outcome")
		}
	})
}
