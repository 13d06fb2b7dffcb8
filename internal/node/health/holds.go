package health

import (
	"fmt"

	"github.com/quern-io/quern/internal/observe/problem"
)

// findLongHold reports a hold that does not end.
func (f *Facts) findLongHold(found *findings) {
	if h := f.OldestHold; h.Seconds > problem.GrainHeld.Limit {
		held := found.add(problem.GrainHeld, "a transaction has held %s/%s for %.0f s; its home is %q in shard %d", h.Kind, h.Key, h.Seconds, h.Home, h.Shard)
		held.Kind, held.Key = h.Kind, h.Key
	}
}

// findFrequentHolds reports brief holds that add up to much of the time of one grain, or of the whole node.
func (f *Facts) findFrequentHolds(found *findings) {
	grains, most := f.HoldLoad.Grains, f.HoldLoad.Most
	inProgress := f.Activity.GetOperations() * f.Activity.GetMedian() // roughly, by Little's law
	var cause *problem.Condition
	var what string
	switch many := problem.ManyGrainsHeld; {
	case most.Rate >= problem.GrainOftenHeld.Share:
		cause = problem.GrainOftenHeld
		what = fmt.Sprintf("transactions hold %s/%s for %.0f%% of the time, and its other calls wait meanwhile", most.Kind, most.Key, 100*min(most.Rate, 1))
	case grains >= max(many.Limit, many.Share*inProgress):
		cause = many
		what = fmt.Sprintf("many transactions take several commits: they hold %.0f grains on average", grains)
		if most.Key != "" {
			what += fmt.Sprintf(", above all %s/%s", most.Kind, most.Key)
		}
	default:
		return
	}
	one := found.add(cause, "%s", what)
	one.Kind, one.Key = most.Kind, most.Key
	if f.couldGatherShards() {
		one.Remedy += " Or start all nodes with --placement leader, if one machine can run all handlers."
	}
}

// couldGatherShards reports whether other nodes have shards, and the store would allow one node to have all.
func (f *Facts) couldGatherShards() bool {
	durable := f.Store.Postgres || f.Store.HasDisk
	return durable && f.View != nil && f.Shards < len(f.View.Shards)
}
