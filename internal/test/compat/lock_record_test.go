//go:build system && released

package compat

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/client"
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

// splitCrowd changes crowdKey until the cluster has recorded the feature for its fragments, and then once more, because
// only a later commit splits the holders.
func splitCrowd(t *testing.T, c *client.Client, consul string) {
	t.Helper()
	ttl, usable := 24*time.Hour, false
	eventually(t, func() error {
		ttl -= time.Millisecond
		_, err := c.Lock(crowdKey).Grant(t.Context(), handles.LockOptions{Owner: holderName(0), TTL: ttl, Shared: true})
		if usable || err != nil {
			return err
		}
		usable = slices.ContainsFunc(consulKeys(t, consul), func(p pair) bool {
			return path.Base(p.Key) == "record" && bytes.Contains(p.Value, []byte("large-locks"))
		})
		return errors.New("the cluster does not use the feature large-locks")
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
