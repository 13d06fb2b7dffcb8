package routing_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/poll"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestReportsDoNotCrowdAConnection sends a burst of reports to an owner that does not answer them. Probes and offers share
// their connection, so most reports must wait at the sender, and only until the shard has another owner.
func TestReportsDoNotCrowdAConnection(t *testing.T) {
	const reports, inFlight, shard = 1000, 256, 1
	w, a, b, _ := three(t)
	report := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		_, err := a.Router.ReportAttempt(ctx, &quernv1.PeerServiceReportAttemptRequest{Shard: shard})
		return err
	}
	poll.Within(t, testTimeout, "a route", func() bool { return report() == nil })
	var begun, arrived, turnedBack atomic.Int32
	release := make(chan struct{})
	b.reported.Store(new(func() {
		arrived.Add(1)
		<-release
	}))
	var burst sync.WaitGroup
	for range reports {
		burst.Go(func() {
			begun.Add(1)
			if errors.Is(report(), failure.NotOwner) {
				turnedBack.Add(1)
			}
		})
	}
	until(t, func() bool { return begun.Load() == reports && arrived.Load() >= inFlight })
	w.give("c", shard)
	until(t, func() bool { o, _ := a.Owner(shard); return o.Node == "c" })
	close(release)
	burst.Wait()
	if arrived.Load() > inFlight || turnedBack.Load() == 0 {
		t.Errorf("%d of %d reports have reached the former owner, and %d have learned of the move", arrived.Load(), reports, turnedBack.Load())
	}
}
