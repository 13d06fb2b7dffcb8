package crash

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// TestStreamFaults runs clients over a faulty network against a node that loses power, and checks
// every add against the outcome that the add's caller got. An acknowledged add is applied once, an
// add with an unknown outcome at most once, and a rejected add never. A retry gets the first
// result, whether the retry uses a session or an idempotency key. A caller with a long timeout
// always learns the outcome unless the caller's session is lost.
func TestStreamFaults(t *testing.T) {
	t.Parallel()
	eachSeed(t, tier.Size(32, 300), faultRun)
}

// troubleOf chooses a combination of faults for each seed.
func troubleOf(seed uint64) trouble {
	r := trouble{crashes: int(seed % 3), restarts: int(seed / 3 % 2)}
	switch seed % 4 {
	case 2:
		r.forgets = 6
	case 3:
		r.forgets, r.closes = 2, 2
	}
	r.sick = seed%5 == 1
	r.narrow = seed%7 == 5
	r.idles = seed%32 == 10
	r.mixed = seed%4 == 1
	return r
}

func liveInBubble(t *testing.T, seed uint64, r trouble, b breaks) (wrong []string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { wrong = newSimulation(t, seed, r, b).run() })
	return wrong
}

// eachSeed runs a parallel subtest for each of n seeds. If the environment selects a single seed, loud
// is true, and the subtest should log its events.
func eachSeed(t *testing.T, n int, run func(t *testing.T, seed uint64, loud bool)) {
	t.Helper()
	all := slices.Collect(seeds.Each(t, n))
	for _, seed := range all {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			run(t, seed, len(all) == 1)
		})
	}
}

// faultRun runs a simulation and reports the violations that the simulation found.
func faultRun(t *testing.T, seed uint64, loud bool) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newSimulation(t, seed, troubleOf(seed), breaks{})
		wrong := w.run()
		if len(wrong) > 0 {
			t.Errorf("%s=%d: %d wrong:\n%s\n\n%s", seeds.Variable, seed, len(wrong), strings.Join(wrong[:min(len(wrong), 20)], "\n"), w.net.Schedule())
		} else if loud {
			t.Log(w.net.Schedule())
		}
		if loud || seed%50 == 0 {
			t.Logf("seed %d: %d acknowledged, %d unknown, %d refused; %d retries, %d streams, %d repeats of what was answered",
				seed, w.ledger.acked, w.ledger.unknown, w.ledger.refused, w.stats.Retries, w.stats.Connects, w.answers.repeats)
		}
	})
}
