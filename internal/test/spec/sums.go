package spec

import (
	"fmt"
	"maps"
)

// An Errand is code that may run again, and that decides on what it reads: a slow handler, a task, a step or a job. For
// each of its sources, it reads the coins in that pot, takes them, and puts them into its target. It then reports its moves.
//
// Errands run at the same time and fail at any point, so the model does not say what each one finds. It only says that
// every errand ends, that its report tells all that its runs have done, and that no coin is lost or made.
type Errand struct {
	ID      int
	Sources []string
	Target  string
	// Most limits the coins that are taken from one source, unless it is 0. With AllOrNothing, a source with fewer is skipped.
	Most         int
	AllOrNothing bool
	// Snapshot makes the errand read all sources at once, before its first write.
	Snapshot bool
	// Atomic makes the errand take and put the coins of each source in one transaction.
	Atomic bool
	// Failures has one number for each pass through the code, until they run out. The pass fails after so many writes.
	Failures []int
}

// Takes returns the number of coins that the errand takes from a pot in which it has seen some.
func (e *Errand) Takes(seen int) int {
	switch {
	case e.Most == 0:
		return seen
	case e.AllOrNothing && seen < e.Most:
		return 0
	default:
		return min(seen, e.Most)
	}
}

// A Move is an entry of an errand's report.
type Move struct {
	From, To string
	Coins    int
}

// CheckSums returns an error unless the reports explain how the pots have changed.
func CheckSums(before, after map[string]int, errands []*Errand, reports map[int][]Move) error {
	want := maps.Clone(before)
	for _, e := range errands {
		moves, ended := reports[e.ID]
		if !ended {
			return fmt.Errorf("errand %d has not ended", e.ID)
		}
		for _, m := range moves {
			want[m.From] -= m.Coins
			want[m.To] += m.Coins
		}
	}
	if !maps.Equal(want, after) {
		return fmt.Errorf("the pots have %v, but the reports %v lead from %v to %v", after, reports, before, want)
	}
	return nil
}
