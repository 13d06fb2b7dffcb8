//go:build system || long

package sim_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/replay"
)

// TestSeedsRepeat runs some seeds twice with the overlay, and compares their histories.
func TestSeedsRepeat(t *testing.T) {
	if !replay.Enabled() {
		t.Skip("needs the overlay of make test-seeds")
	}
	// The clusters have a shared store and a replicated one.
	fixed := []uint64{fixedClusters[1], fixedClusters[4], standaloneSeeds + 1, standaloneSeeds + 2}
	for _, seed := range chosenSeeds(t, fixed) {
		var digests, logs [2]string
		for i := range 2 {
			digests[i] = runLogged(t, drawPlan(seed), func(t *testing.T, p plan, log *os.File) report {
				t.Helper()
				r := runApart(t, p, log)
				text, err := os.ReadFile(log.Name())
				if err != nil {
					t.Fatal(err)
				}
				logs[i] = string(text)
				return r
			}).Digest
		}
		if digests[0] != digests[1] {
			t.Errorf("seed %d has the digests %q; -sim.keep keeps the logs\n%s", seed, digests, parting(logs[0], logs[1]))
		}
	}
}

// parting returns the parts of two logs that lead to the first different digest.
func parting(a, b string) string {
	first, second := strings.Split(a, " digest="), strings.Split(b, " digest=")
	for i := 1; i < min(len(first), len(second)); i++ {
		one, _, _ := strings.Cut(first[i], "\n")
		if !strings.HasPrefix(second[i], one) {
			return fmt.Sprintf("the first run has:\n%s\nthe second run has:\n%s", first[i-1], second[i-1])
		}
	}
	return "the runs part after the last digest in the logs"
}
