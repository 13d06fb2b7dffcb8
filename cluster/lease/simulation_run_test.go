package lease_test

import (
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster/lease"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// play runs one cluster through two minutes of faults, followed by a period without faults.
func play(seed uint64, omit lease.Omitted, v variation) *simulation {
	w := newSimulation(seed, omit, v)
	w.run(6 * time.Second)
	for end := w.now + 2*time.Minute; w.now < end && w.wrong == ""; {
		if w.lagging && w.chance(40) {
			w.lag()
		}
		w.fault()
		if w.witness && w.chance(8) {
			w.busy = w.now + 30*time.Second
		}
		// Some faults hit a cluster that is still recovering, and other faults hit a cluster that
		// has recovered.
		switch {
		case !w.chance(50):
			w.run(w.between(50*time.Millisecond, 2*time.Second))
		case w.lagging:
			w.run(w.between(8*time.Second, 20*time.Second))
		default:
			w.run(w.between(4*time.Second, 8*time.Second))
		}
	}
	w.calm = true
	w.locks.stalled, w.busy = 0, 0
	for _, n := range w.nodes {
		n.paused = 0
		n.cut = 0
		n.slow = 0
		n.lagging = 0
	}
	w.reshuffle()
	w.run(25 * time.Second)
	if w.lagging {
		w.run(30 * time.Second) // after a slow write, shards without a lease rest for this long
	}
	return w
}

// TestOneOwner checks that no shard is ever served by two nodes, and that epochs increase. After
// the faults, each shard must be served by the node to which the shard is assigned.
func TestOneOwner(t *testing.T) {
	t.Parallel()
	for v, c := range map[variation]struct {
		// Each event must occur at least the listed number of times in every ten runs, or the test
		// would prove little. That is checked if there are enough runs to show it.
		least      map[string]int
		enoughRuns int
	}{
		mixed: {enoughRuns: 200, least: map[string]int{
			"served": 200, "kept": 30, "handed": 2, "loaded": 20,
			"reraised":          20,
			"confirmed: lapsed": 10, "confirmed: session_ended": 5, "leased again": 20,
			"stopped: lapsed": 30, "stopped: not_held": 30, "stopped: session_ended": 20, "stopped: given_up": 5,
		}},
		lagging: {enoughRuns: 24, least: map[string]int{"served without a lease": 10}},
	} {
		t.Run(string(v), func(t *testing.T) {
			t.Parallel()
			count := make(map[string]int)
			runs := 0
			for seed := range seeds.Each(t, tier.Size(24, 240)) {
				runs++
				w := play(seed, lease.NoOmitted, v)
				w.checkAssignment()
				if w.wrong != "" {
					t.Fatalf("seed %d: %s\n%s", seed, w.wrong, strings.Join(w.log, "\n"))
				}
				for what, n := range w.count {
					count[what] += n
				}
			}
			for what, least := range c.least {
				if runs >= c.enoughRuns && count[what] < least*runs/10 {
					t.Errorf("%q happened %d times in %d runs", what, count[what], runs)
				}
			}
			t.Log(count)
		})
	}
}

// checkAssignment checks that each shard is served, with a lease, by the node to which it is assigned.
func (w *simulation) checkAssignment() {
	for shard := range uint32(simShards) {
		for _, n := range w.nodes {
			if _, ok := n.machine.Serves(shard, n.clock()); ok != n.want[shard] {
				w.fail("%s serves shard %d: %t, but should: %t", n.id, shard, ok, n.want[shard])
			}
		}
	}
}
