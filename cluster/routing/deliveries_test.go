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

// carry sends one delivery from a shard to shard 1, and returns its error.
func carry(t *testing.T, from *node, shard uint32) error {
	t.Helper()
	result := make(chan error, 1)
	from.Carry(t.Context(), 1, shard, nil, nil, func(_ []*quernv1.PeerBacklog, err error) { result <- err })
	return <-result
}

// carryAll sends one delivery from each of n shards to shard 1 concurrently, and returns their errors.
func carryAll(t *testing.T, from *node, n int) []error {
	t.Helper()
	errs := make([]error, n)
	var all sync.WaitGroup
	for i := range errs {
		all.Go(func() { errs[i] = carry(t, from, uint32(i)) })
	}
	all.Wait()
	return errs
}

// TestDeliveriesShareCalls checks that a delivery succeeds only if its receiver has confirmed it. It runs
// alone, because each call has only two seconds.
func TestDeliveriesShareCalls(t *testing.T) {
	const deliveries = 100
	_, a, b, _ := three(t)
	poll.Within(t, testTimeout, "a route", func() bool { return carryAll(t, a, 1)[0] == nil })
	var (
		mu        sync.Mutex
		calls     int
		confirmed = make(map[uint32]bool)
	)
	b.deliver.Store(new(deliveryHook(func(in *quernv1.PeerServiceDeliverRequest) *quernv1.PeerServiceDeliverResponse {
		mu.Lock()
		defer mu.Unlock()
		calls++
		out := &quernv1.PeerServiceDeliverResponse{Failures: map[uint32]string{}}
		confirmed[in.GetFromShard()] = true
		for i, more := range in.GetMore() {
			if more.GetFromShard()%3 == 0 {
				out.Failures[uint32(i+1)] = "busy"
			} else {
				confirmed[more.GetFromShard()] = true
			}
		}
		return out
	})))
	errs := carryAll(t, a, deliveries)
	mu.Lock()
	defer mu.Unlock()
	for i, err := range errs {
		if (err == nil) != confirmed[uint32(i)] || (err != nil && !errors.Is(err, failure.Unreachable)) {
			t.Errorf("delivery %d: %v, but confirmed is %t", i, err, confirmed[uint32(i)])
		}
	}
	if calls == deliveries {
		t.Error("each delivery has its own call")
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
		return &quernv1.PeerServiceDeliverResponse{}
	})))
	carryAll(t, a, 1)
	first := make(chan error, 1)
	go func() { first <- carry(t, a, slow) }()
	<-arrived
	if err := carryAll(t, a, 1)[0]; err != nil || len(first) > 0 {
		t.Errorf("the second delivery: %v; the first has ended before it: %t", err, len(first) > 0)
	}
	close(release)
	<-first
}
