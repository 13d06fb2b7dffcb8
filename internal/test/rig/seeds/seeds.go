// Package seeds chooses the seeds of randomized tests.
//
// The seeds are fixed, so that a change is not rejected for a fault that it did not cause. With the
// build tag long they are fresh, so that each run explores something new. The variable QUERN_SEED
// overrides both: "17" selects one seed, and "1-500" selects a range.
package seeds

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/tier"
)

// Variable is the name of the environment variable that selects the seeds.
const Variable = "QUERN_SEED"

// One returns the seed of a test that needs only one. It logs the seed at once, so that the seed is
// known even if the test hangs.
func One(tb testing.TB) uint64 {
	tb.Helper()
	seed, _ := choose(tb, 1)
	tb.Logf("%s=%d", Variable, seed)
	return seed
}

// Each yields n consecutive seeds, or the seeds that [Variable] selects. If the test fails during an
// iteration, Each logs that iteration's seed and stops. n must be positive.
//
// With the race detector, Each yields only the first third of many fixed seeds. "make test" runs them all without it.
func Each(tb testing.TB, n int) iter.Seq[uint64] {
	tb.Helper()
	if tier.Race && !tier.Long && n > 3 {
		n = max(3, n/3)
	}
	first, last := choose(tb, n)
	return func(yield func(uint64) bool) {
		seed := first
		defer func() {
			if tb.Failed() {
				tb.Logf("%s=%d repeats this run", Variable, seed)
			}
		}()
		for yield(seed) && !tb.Failed() && seed < last {
			seed++
		}
	}
}

func choose(tb testing.TB, n int) (first, last uint64) {
	tb.Helper()
	text := os.Getenv(Variable)
	if text == "" {
		first = tier.Size(1, rand.Uint64N(1e9))
		return first, first + uint64(n) - 1
	}
	first, last, err := parse(text)
	if err != nil {
		tb.Fatal(err)
	}
	return first, last
}

func parse(text string) (first, last uint64, err error) {
	from, to, isRange := strings.Cut(text, "-")
	if !isRange {
		to = from
	}
	first, firstErr := strconv.ParseUint(from, 10, 64)
	last, lastErr := strconv.ParseUint(to, 10, 64)
	if firstErr != nil || lastErr != nil || last < first {
		return 0, 0, fmt.Errorf("%s is %q, want a number or a range such as 1-500", Variable, text)
	}
	return first, last, nil
}
