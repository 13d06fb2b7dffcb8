package health

import (
	"context"
	"fmt"
	"slices"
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
		"[n2] the node is not responding": {Asker: "n1", Reports: []Report{well, {Node: "n2", Err: context.DeadlineExceeded}}},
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

// TestAbsentNodeSaysWhy checks that a node that runs outside the cluster is not taken for one that is down.
func TestAbsentNodeSaysWhy(t *testing.T) {
	t.Parallel()
	s := Survey{Asker: "n1", Status: &quernv1.ClusterServiceStatusResponse{Nodes: []*quernv1.ClusterNode{
		{Node: "n1", State: "ready"}, {Node: "n1", State: "unreachable"}, {Node: "n2", State: "unreachable"}, {Node: "n3", State: "unreachable"},
	}}}
	if absent := s.Absent(); len(absent) != 2 {
		t.Errorf("the absent nodes are %v, want n2 and n3", absent)
	}
	s.Status.Nodes = slices.Delete(s.Status.GetNodes(), 1, 2)
	s.Reports = []Report{
		{Node: "n1", Activity: new(quernv1.NodeActivity)},
		{Node: "n2", Activity: &quernv1.NodeActivity{Findings: []*quernv1.Finding{{What: "the disk is full"}}}},
	}
	m := Monitor{Survey: func(context.Context, map[string]int64) Survey { return s }}
	var got []string
	for _, f := range m.Activity(t.Context()).GetFindings() {
		got = append(got, fmt.Sprint(f.GetNodes(), " ", f.GetWhat()))
	}
	if want := []string{"[n3] the node is not responding", "[n2] the disk is full"}; !slices.Equal(got, want) {
		t.Errorf("the findings are %q, want %q", got, want)
	}
}
