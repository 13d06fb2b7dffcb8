package node

import (
	"slices"
	"testing"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestOnlyNodesThatAnswerDifferInAccess checks that a dead node, whose status fields are empty, is
// not reported as having a different access file.
func TestOnlyNodesThatAnswerDifferInAccess(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		other  *quernv1.ClusterNode
		differ bool
	}{
		"unreachable":    {&quernv1.ClusterNode{State: "unreachable"}, false},
		"just killed":    {&quernv1.ClusterNode{State: "ready", AccessUnknown: true}, false},
		"no access file": {&quernv1.ClusterNode{State: "ready"}, true},
		"another file":   {&quernv1.ClusterNode{State: "ready", Access: "34cd"}, true},
	} {
		found := clusterFindings(&quernv1.ClusterServiceStatusResponse{Nodes: []*quernv1.ClusterNode{{State: "ready", Access: "12ab"}, test.other}})
		differ := slices.ContainsFunc(found, func(f *quernv1.Finding) bool { return f.GetWhat() == "the nodes have different access rules" })
		if differ != test.differ {
			t.Errorf("%s: the findings are %v", name, found)
		}
	}
}
