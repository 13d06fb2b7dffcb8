package health

import (
	"cmp"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/internal/observe/problem"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// troubleFindings checks the given nodes for grains with refused or repeatedly failing messages,
// and returns the findings.
func troubleFindings(nodes ...*quernv1.NodeActivity) (found []*quernv1.Finding) {
	add := func(count func(*quernv1.NodeActivity) uint64, one, many string, c *problem.Condition) {
		f, sum := NewFinding(c, ""), uint64(0)
		for _, node := range nodes {
			if n := count(node); n > 0 {
				sum += n
				f.Nodes = append(f.Nodes, node.GetNode())
			}
		}
		if sum > 0 {
			f.What = counted(sum, one, many)
			found = append(found, f)
		}
	}
	add((*quernv1.NodeActivity).GetRefusedGrains,
		"a grain has refused messages that need attention", "%d grains have refused messages that need attention", problem.MessagesKept)
	add((*quernv1.NodeActivity).GetFailingGrains,
		"a grain has messages or tasks that keep failing", "%d grains have messages or tasks that keep failing", problem.MessagesFail)
	found = append(found, parkedFindings(nodes)...)
	add(func(node *quernv1.NodeActivity) uint64 { return uint64(node.GetUncountedShards()) },
		"the messages of a shard have not been counted yet", "the messages of %d shards have not been counted yet", problem.MessagesUncounted)
	return found
}

// namedParked is the number of parked messages that get a finding of their own.
const namedParked = 5

// parkedFindings names the messages that have crashed nodes. A node lists only some of its grains, and one
// message of each, so the number of further messages is a lower bound.
func parkedFindings(nodes []*quernv1.NodeActivity) (found findings) {
	var unnamed []string // the node of each further message
	for _, node := range nodes {
		for _, t := range node.GetTroubles() {
			why, parked := strings.CutPrefix(t.GetWhy(), actors.ParkedText)
			if parked && len(found) == namedParked {
				unnamed = append(unnamed, node.GetNode())
			} else if parked {
				f := found.add(problem.MessageCrashes, "a message to %s/%s crashes the node: %s", t.GetKind(), t.GetKey(), why)
				f.Nodes = []string{node.GetNode()}
				f.Kind, f.Key = t.GetKind(), t.GetKey()
			}
		}
	}
	if len(unnamed) > 0 {
		f := found.add(problem.MessageCrashes, "further messages that crash the node: at least %d", len(unnamed))
		f.Remedy = `"quern grain list --stuck" lists them all. ` + f.GetRemedy()
		f.Nodes = slices.Compact(unnamed)
	}
	return found
}

// sumTroubles moves the message failures of all nodes into the cluster-wide response. Each node
// also sends its own findings about those failures, which sumTroubles replaces with findings for
// the whole cluster.
func sumTroubles(out *quernv1.MaintenanceServiceActivityResponse) {
	out.Findings = slices.DeleteFunc(out.GetFindings(), func(f *quernv1.Finding) bool { return f.GetAlert() == problem.MessagesKept.Alert.Name })
	out.Findings = append(out.GetFindings(), troubleFindings(out.GetNodes()...)...)
	for _, node := range out.GetNodes() {
		for _, t := range node.GetTroubles() {
			t.Node = node.GetNode()
		}
		out.TroubledGrains += node.GetTroubledGrains()
		out.Troubles, node.Troubles = append(out.GetTroubles(), node.GetTroubles()...), nil
	}
	slices.SortStableFunc(out.GetTroubles(), func(x, y *quernv1.MessageTrouble) int { return cmp.Compare(y.GetAtMs(), x.GetAtMs()) })
	out.Troubles = out.GetTroubles()[:min(len(out.GetTroubles()), actors.ListedTroubles)]
}
