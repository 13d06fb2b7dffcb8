package indexing

import (
	"slices"

	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Totals rely on the index kind.Held, which earlier releases do not maintain. So a marker lists it beside the indexes
// that a program declares, and such a release removes it like any index that it does not know. To complete it, a pass
// only has to outlast the stored holds.

// withHeld adds kind.Held to some indexes, if one of them can have totals.
func withHeld(indexes []kind.Index) []kind.Index {
	if !hasDeclared(indexes) {
		return indexes
	}
	return append(slices.Clip(indexes), kind.Index{Name: kind.Held})
}

func hasDeclared(indexes []kind.Index) bool {
	return slices.ContainsFunc(indexes, func(index kind.Index) bool { return isDeclared(index.Name) })
}

// isDeclared reports whether a name is that of a program's index, and not one of the runtime's.
func isDeclared(name string) bool { return name != "" && name[0] != '$' }

// addsOnlyHeld reports whether a marker's new indexes are its old ones and kind.Held.
func addsOnlyHeld(old, indexes []*storev1.MarkedIndex) bool {
	others := slices.DeleteFunc(slices.Clone(indexes), func(index *storev1.MarkedIndex) bool {
		return index.GetName() == kind.Held
	})
	isNew := func(index *storev1.MarkedIndex) bool { return !slices.Contains(old, index) }
	return len(others) < len(indexes) && len(others) == len(old) && !slices.ContainsFunc(others, isNew)
}
