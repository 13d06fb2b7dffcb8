//go:build system && released

package compat

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// recordCrowd writes the data that checkCrowd expects. The waiters stay until the test ends.
func (c *conversation) recordCrowd(t *testing.T, addr string) {
	t.Helper()
	lock := dial(t, addr).Lock(crowdKey)
	var waits []operation
	for i := range crowdSize {
		_, err := lock.Grant(t.Context(), handles.LockOptions{Owner: holderName(i), TTL: 24 * time.Hour, Shared: true})
		must(t, err)
		waits = append(waits, write(t, "LockService.Acquire", &quernv1.LockServiceAcquireRequest{
			Key: crowdKey, Owner: fmt.Sprintf("waiter-%03d", i), Ttl: durationpb.New(time.Hour), Wait: durationpb.New(time.Hour),
		}))
	}
	must(t, stream(t, addr).Send(c.frame(t, nil, waits)))
	eventually(t, func() error {
		info, err := lock.Get(t.Context())
		if err == nil && info.Waiters != crowdSize {
			return fmt.Errorf("the lock has %d waiters, want %d", info.Waiters, crowdSize)
		}
		return err
	})
}

// recordWaits leaves two waits of the session unsettled, below a settled one. Wait 1 is never sent, wait 2 has a stored
// result, and wait 3 is settled before it arrives.
func (c *conversation) recordWaits(t *testing.T, addr string) {
	t.Helper()
	release := write(t, "LockService.Release", &quernv1.LockServiceReleaseRequest{Key: waitsKey, Owner: "wait-2", IdempotencyKey: "release"})
	settling := numberedWait(t, 4)
	settling.WaitsSettledAhead = callinfo.ListOf(openWait, 2, 3)
	var answered []operation
	for _, o := range []operation{numberedWait(t, 2), release, settling, numberedWait(t, 3)} {
		answered = append(answered, c.ask(t, addr, c.Sessions, []operation{o})...)
	}
	if refused := slices.IndexFunc(answered, func(o operation) bool { return o.Refusal != "" }); refused != 3 {
		t.Fatalf("only wait 3 should be refused: %+v", answered)
	}
	c.Writes = append(c.Writes, answered...)
}
