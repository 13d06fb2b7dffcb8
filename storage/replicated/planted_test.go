//go:build long

package replicated

import (
	"strings"
	"testing"
	"testing/cryptotest"
)

// TestPlantedBugs checks that the simulation catches injected bugs.
func TestPlantedBugs(t *testing.T) {
	for _, test := range []struct {
		name    string
		members int
		plant   plant
		says    string
	}{
		{"vote before its sync", 3, voteBeforeSync, ""},
		{"skipped epoch check", 3, skippedEpochCheck, "lacks"},
		{"proposal taken twice", 3, takenTwice, "counts at"},
		{"proposed too soon", 3, proposedTooSoon, "counts at"},
		{"empty directory that votes", 3, emptyDirVotes, ""},
		{"barrier of a new leader", 1, staleBarrier, "a barrier"},
		{"barrier joined after its request", 3, joinedLate, "a barrier passes"},
		{"barrier without a majority of five", 5, noMajority, "a barrier passes"},
	} {
		t.Run(test.name, func(t *testing.T) {
			for seed := range uint64(3000) {
				cryptotest.SetGlobalRandom(t, seed)
				if wrong := newSim(seed, test.members, test.plant).run(3000); wrong != "" {
					t.Logf("seed %d: %.200s", seed, wrong)
					if !strings.Contains(wrong, test.says) {
						t.Errorf("want: %s", test.says)
					}
					return
				}
			}
			t.Error("nothing was noticed")
		})
	}
}
