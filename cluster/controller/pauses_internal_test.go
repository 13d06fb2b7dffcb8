package controller

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
)

// TestManualStatesThePauses derives the manual's longest pauses from the constants. TestEvents, and the tests on
// real processes, check that the controller keeps them.
func TestManualStatesThePauses(t *testing.T) {
	t.Parallel()
	const (
		// These allow for the writes of a move, and for those of a takeover, which include a new placement.
		moveWrites, takeoverWrites = 500 * time.Millisecond, time.Second
		// With raft_multiplier = 1, a Consul server waits for up to 2 s for its leader, and as long for votes.
		election = 2 * 2 * time.Second

		challenged = cluster.DefaultLockDelay + takeoverWrites
		takeover   = cluster.DefaultCheckTTL + challenged
	)
	c := &core{ctl: &Controller{record: cluster.Record{LockDelay: cluster.DefaultLockDelay}}}
	manual, err := os.ReadFile("../../docs/reference/guarantees.md")
	if err != nil {
		t.Fatal(err)
	}
	for event, pause := range map[string]time.Duration{
		"stops on SIGTERM":                c.drainLimit(nil, false) + moveWrites,
		"too busy to drain in two tries":  c.drainLimit(nil, true) + moveWrites,
		"then refuses connections":        challenged,
		"cut off from the network":        takeover,
		"has the leading Consul server":   election + takeover,
		"loses its data or is restored":   takeover,
		"names owners that no longer run": 2*cluster.SessionTTL + takeover,
	} {
		if row := fmt.Sprintf("%s | %g s", event, pause.Seconds()); !strings.Contains(string(manual), row) {
			t.Errorf("the manual has no row with %q", row)
		}
	}
}
