package paging

import (
	"slices"
	"strings"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// CanMove reports whether a grain can move ahead within the range of a query. It cannot if the range has only
// one value, or if the values are the keys.
func CanMove(in *quernv1.KeyServiceFindRequest) bool {
	return in.GetIndex() != "" && (in.GetFrom() == "" || in.GetFrom() != in.GetTo())
}

// Met has the keys of the grains that a loop over an index has met, each with the values under which the grain was
// still to come at that moment.
type Met map[string][]string

// Admit reports whether a loop should yield a match: whether the grain is new to the loop, or had the value when the loop met it.
func (m Met) Admit(g *quernv1.FoundGrain) bool {
	if later, met := m[g.GetKey()]; met {
		return slices.Contains(later, g.GetValue())
	}
	if g.GetLater() != nil {
		// The strings are copied, because they may share their memory with the whole page.
		var later []string
		for _, value := range g.GetLater().GetValues() {
			later = append(later, strings.Clone(value))
		}
		m[strings.Clone(g.GetKey())] = later
	}
	return true
}
