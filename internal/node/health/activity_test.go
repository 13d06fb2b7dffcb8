package health

import (
	"context"
	"fmt"
	"strings"
	"testing"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestSurveyWithGaps checks that a cluster does not look well if a node's problems are unknown, or if the
// cluster does not list the node that was asked.
func TestSurveyWithGaps(t *testing.T) {
	t.Parallel()
	well := Report{Node: "n1", Activity: new(quernv1.NodeActivity)}
	expelled := Report{Node: "n3", Activity: &quernv1.NodeActivity{Findings: []*quernv1.Finding{{What: "the node cannot own shards"}}}}
	for want, s := range map[string]Survey{
		"[n2] the node does not report":   {Asker: "n1", Reports: []Report{well, {Node: "n2"}}},
		"[n3] the node cannot own shards": {Asker: "n3", Reports: []Report{well, {Node: "n2", Activity: new(quernv1.NodeActivity)}, expelled}},
	} {
		s.Status = &quernv1.ClusterServiceStatusResponse{Nodes: []*quernv1.ClusterNode{{Node: "n1", State: "ready"}, {Node: "n2", State: "ready"}}}
		m := Monitor{Survey: func(context.Context, map[string]int64) Survey { return s }}
		found := m.Activity(t.Context()).GetFindings()
		if len(found) != 1 || !strings.HasPrefix(fmt.Sprint(found[0].GetNodes(), " ", found[0].GetWhat()), want) {
			t.Errorf("the findings are %v, want %q", found, want)
		}
	}
}
