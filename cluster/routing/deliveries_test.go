package routing_test

import (
	"errors"
	"sync"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/poll"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// deliveryHook replaces node.Deliver.
type deliveryHook func(*quernv1.PeerServiceDeliverRequest) *quernv1.PeerServiceDeliverResponse

// carryAll sends one delivery from each of n shards to shard 1 concurrently, and returns their errors.
func carryAll(t *testing.T, from *node, n int) []error {
	t.Helper()
	errs := make([]error, n)
	var all sync.WaitGroup
	for i := range errs {
		all.Go(func() { _, errs[i] = from.Carry(t.Context(), 1, uint32(i), nil, nil) })
	}
	all.Wait()
	return errs
}

// TestDeliveriesShareCalls checks that a delivery succeeds only if its receiver has confirmed it, whether or not
// that node takes several in a call. It runs alone, because each call has only two seconds.
func TestDeliveriesShareCalls(t *testing.T) {
	const deliveries = 100
	_, a, b, _ := three(t)
	poll.Within(t, testTimeout, "a route", func() bool { return carryAll(t, a, 1)[0] == nil })
	var (
		mu        sync.Mutex
		calls     int
		confirmed map[uint32]bool
		takesMore bool
	)
	b.deliver.Store(new(deliveryHook(func(in *quernv1.PeerServiceDeliverRequest) *quernv1.PeerServiceDeliverResponse {
		mu.Lock()
		defer mu.Unlock()
		calls++
		out := &quernv1.PeerServiceDeliverResponse{TakesMore: takesMore, Failures: map[uint32]string{}}
		confirmed[in.GetFromShard()] = true
		for i, more := range in.GetMore() {
			if takesMore && more.GetFromShard()%3 == 0 {
				out.Failures[uint32(i+1)] = "busy"
			} else if takesMore {
				confirmed[more.GetFromShard()] = true
			}
		}
		return out
	})))
	for _, step := range []struct {
		name                   string
		takesMore, shares, all bool
	}{
		{name: "an earlier release", all: true},
		{name: "its upgrade", takesMore: true},
		{name: "this release", takesMore: true, shares: true},
		{name: "a rollback"},
		{name: "the earlier release again", all: true},
	} {
		mu.Lock()
		calls, confirmed, takesMore = 0, map[uint32]bool{}, step.takesMore
		mu.Unlock()
		errs := carryAll(t, a, deliveries)
		mu.Lock()
		for i, err := range errs {
			if (err == nil) != confirmed[uint32(i)] || (err != nil && (step.all || !errors.Is(err, failure.Unreachable))) {
				t.Errorf("%s: delivery %d: %v, but confirmed is %t", step.name, i, err, confirmed[uint32(i)])
			}
		}
		if step.shares && calls == deliveries {
			t.Errorf("%s: each delivery has its own call", step.name)
		}
		mu.Unlock()
	}
}

// TestSlowDeliveryDelaysNoOther blocks one call until a later delivery has been confirmed.
func TestSlowDeliveryDelaysNoOther(t *testing.T) {
	t.Parallel()
	const slow = 99
	_, a, b, _ := three(t)
	poll.Within(t, testTimeout, "a route", func() bool { return carryAll(t, a, 1)[0] == nil })
	arrived, release := make(chan struct{}), make(chan struct{})
	b.deliver.Store(new(deliveryHook(func(in *quernv1.PeerServiceDeliverRequest) *quernv1.PeerServiceDeliverResponse {
		if in.GetFromShard() == slow {
			close(arrived)
			<-release
		}
		return &quernv1.PeerServiceDeliverResponse{TakesMore: true}
	})))
	carryAll(t, a, 1)
	first := make(chan error, 1)
	go func() {
		_, err := a.Carry(t.Context(), 1, slow, nil, nil)
		first <- err
	}()
	<-arrived
	if err := carryAll(t, a, 1)[0]; err != nil || len(first) > 0 {
		t.Errorf("the second delivery: %v; the first has ended before it: %t", err, len(first) > 0)
	}
	close(release)
	<-first
}
