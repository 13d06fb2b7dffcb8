package lease_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster/lease"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// play runs one cluster through two minutes of faults, followed by a period without faults.
func play(seed uint64, omit lease.Omitted, blind bool) *simulation {
	w := newSimulation(seed, omit, blind)
	w.run(6 * time.Second)
	for end := w.now + 2*time.Minute; w.now < end && w.wrong == ""; {
		w.fault()
		if w.witness && w.chance(8) {
			w.busy = w.now + 30*time.Second
		}
		// Some faults hit a cluster that is still recovering, and other faults hit a cluster that
		// has recovered.
		if w.chance(50) {
			w.run(w.between(4*time.Second, 8*time.Second))
		} else {
			w.run(w.between(50*time.Millisecond, 2*time.Second))
		}
	}
	w.calm = true
	w.locks.stalled, w.busy = 0, 0
	for _, n := range w.nodes {
		n.paused = 0
		n.cut = 0
		n.slow = 0
	}
	w.reshuffle()
	w.run(25 * time.Second)
	return w
}

// TestOneOwner checks that no shard is ever served by two nodes, and that epochs increase. After
// the faults, each shard must be served by the node to which the shard is assigned.
func TestOneOwner(t *testing.T) {
	t.Parallel()
	count := make(map[string]int)
	runs := 0
	for seed := range seeds.Each(t, tier.Size(24, 240)) {
		runs++
		w := play(seed, lease.NoOmitted, seed%2 == 1)
		if w.wrong != "" {
			t.Fatalf("seed %d: %s\n%s", seed, w.wrong, strings.Join(w.log, "\n"))
		}
		for shard := range uint32(simShards) {
			for _, n := range w.nodes {
				if _, ok := n.machine.Serves(shard, n.clock()); ok != n.want[shard] {
					t.Fatalf("seed %d: %s serves shard %d: %t, but should: %t\n%s", seed, n.id, shard, ok, n.want[shard], strings.Join(w.log, "\n"))
				}
			}
		}
		for what, n := range w.count {
			count[what] += n
		}
	}
	// Each event must occur at least the listed number of times in every ten runs, or the test
	// would prove little. Only a large sample can show that.
	for what, least := range map[string]int{
		"served": 200, "kept": 30, "handed": 2, "loaded": 20,
		"reraised":          20,
		"confirmed: lapsed": 10, "confirmed: session_ended": 5, "leased again": 20,
		"stopped: lapsed": 30, "stopped: not_held": 30, "stopped: session_ended": 20, "stopped: given_up": 5,
	} {
		if runs >= 200 && count[what] < least*runs/10 {
			t.Errorf("%q happened %d times in %d runs", what, count[what], runs)
		}
	}
	t.Log(fmt.Sprint(count))
}
