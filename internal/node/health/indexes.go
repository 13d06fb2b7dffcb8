package health

import (
	"cmp"
	"maps"
	"slices"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// sumIndexes is like sumMethods. The indexes that have recently taken the most time come first.
func sumIndexes(nodes []*quernv1.NodeActivity) (sums []*quernv1.IndexActivity) {
	byName := make(map[string]*quernv1.IndexActivity)
	for _, node := range nodes {
		for _, ix := range node.GetIndexes() {
			name := ix.GetKind() + " " + ix.GetIndex() + " " + ix.GetOperation()
			sum := byName[name]
			if sum == nil {
				byName[name] = ix
				continue
			}
			sum.Rate += ix.GetRate()
			sum.Took = addLatency(sum.GetTook(), ix.GetTook())
			sum.Queries += ix.GetQueries()
			sum.Entries += ix.GetEntries()
			sum.Results += ix.GetResults()
		}
		node.Indexes = nil
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		summarize(byName[name].GetTook())
		sums = append(sums, byName[name])
	}
	load := func(ix *quernv1.IndexActivity) float64 { return ix.GetRate() * ix.GetTook().GetMean() }
	slices.SortStableFunc(sums, func(a, b *quernv1.IndexActivity) int { return cmp.Compare(load(b), load(a)) })
	return sums
}
