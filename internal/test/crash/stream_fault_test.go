package crash

import (
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
)

// faultSeedEnv is the environment variable that makes TestStreamFaults run a single seed and log
// the events.
const faultSeedEnv = "QUERN_CRASHTEST_FAULT_SEED"

// TestStreamFaults runs clients over a faulty network against a node that loses power, and checks
// every add against the outcome that the add's caller got. An acknowledged add is applied once, an
// add with an unknown outcome at most once, and a rejected add never. A retry gets the first
// result, whether the retry uses a session or an idempotency key. A caller with a long timeout
// always learns the outcome unless the caller's session is lost.
func TestStreamFaults(t *testing.T) {
	t.Parallel()
	eachSeed(t, faultSeedEnv, 300, 40, faultRun)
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
	r.sick, r.narrow, r.idles, r.mixed = seed%5 == 1, seed%7 == 5, seed%32 == 10, seed%4 == 1
	return r
}

func liveInBubble(t *testing.T, seed uint64, r trouble, b breaks) (wrong []string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { wrong = newSimulation(t, seed, r, b).run() })
	return wrong
}

// eachSeed runs a test in parallel for several seeds. The two integer arguments are the number of
// seeds by default and the number of seeds with -short. If the environment variable named by env
// holds a seed, only that seed runs, and the test function's bool argument is true.
func eachSeed(t *testing.T, env string, all, short uint64, run func(t *testing.T, seed uint64, loud bool)) {
	t.Helper()
	if testing.Short() {
		all = short
	}
	first, one := uint64(0), os.Getenv(env)
	if one != "" {
		var err error
		if first, err = strconv.ParseUint(one, 10, 64); err != nil {
			t.Fatal(err)
		}
		all = first + 1
	}
	for seed := first; seed < all; seed++ {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			run(t, seed, one != "")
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
			t.Errorf("%s=%d: %d wrong:\n%s\n\n%s", faultSeedEnv, seed, len(wrong), strings.Join(wrong[:min(len(wrong), 20)], "\n"), w.net.Schedule())
		} else if loud {
			t.Log(w.net.Schedule())
		}
		if loud || seed%50 == 0 {
			t.Logf("seed %d: %d acknowledged, %d unknown, %d refused; %d retries, %d streams, %d repeats of what was answered",
				seed, w.ledger.acked, w.ledger.unknown, w.ledger.refused, w.stats.Retries, w.stats.Connects, w.answers.repeats)
		}
	})
}
