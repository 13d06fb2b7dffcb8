package health

import (
	"slices"
	"testing"

	"github.com/quern-io/quern/actors"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestTroublesAreSummed checks that the cluster reports one total of failing messages, even if
// nodes have equal counts.
func TestTroublesAreSummed(t *testing.T) {
	t.Parallel()
	out := &quernv1.MaintenanceServiceActivityResponse{Nodes: []*quernv1.NodeActivity{
		{Node: "n1", TroubledGrains: 150, RefusedGrains: 150},
		{Node: "n2", TroubledGrains: 150, RefusedGrains: 150},
		{Node: "n3", TroubledGrains: 2, RefusedGrains: 1, Troubles: []*quernv1.MessageTrouble{{Key: "a", Refused: true}, {Key: "b"}}},
		{Node: "well"},
	}}
	for _, node := range out.GetNodes() {
		out.Findings = append(out.Findings, (&Facts{Activity: node}).activityFindings()...)
	}
	sumTroubles(out)
	f := out.GetFindings()
	if len(f) != 1 || f[0].GetWhat() != "301 grains have refused messages that need attention" ||
		!slices.Equal(f[0].GetNodes(), []string{"n1", "n2", "n3"}) || out.GetTroubledGrains() != 302 {
		t.Errorf("%d grains are in trouble, and the findings are %v", out.GetTroubledGrains(), f)
	}
}

func TestParkedMessagesWithoutANameAreCounted(t *testing.T) {
	t.Parallel()
	node := &quernv1.NodeActivity{Node: "n1", Troubles: []*quernv1.MessageTrouble{{Why: "another failure"}}}
	for range namedParked + 2 {
		node.Troubles = append(node.Troubles, &quernv1.MessageTrouble{Why: actors.ParkedText})
	}
	f := troubleFindings(node)
	if len(f) != namedParked+1 || f[namedParked].GetWhat() != "further messages that crash the node: at least 2" {
		t.Errorf("the findings are %v", f)
	}
}
