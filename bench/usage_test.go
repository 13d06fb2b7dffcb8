package bench

import (
	"context"
	"strings"
	"testing"
	"time"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This target reports its resource usage.
type telling struct {
	*fake
	asked int
	nodes []*quernv1.ClusterNode
}

func (s *telling) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	s.asked++
	if s.asked > len(s.nodes) {
		return nil, errLost
	}
	return &quernv1.ClusterServiceStatusResponse{Nodes: []*quernv1.ClusterNode{{Node: "other"}, s.nodes[s.asked-1]}}, nil
}

func TestWhatTheTargetUsed(t *testing.T) {
	a, b := &quernv1.ClusterNode{Node: "a", CpuSeconds: 1, MemoryBytes: 5 << 20}, &quernv1.ClusterNode{Node: "a", CpuSeconds: 3.5, MemoryBytes: 7 << 20}
	for name, tt := range map[string]struct {
		target string
		nodes  []*quernv1.ClusterNode
		cpu    float64
		says   string
	}{
		"one node":       {"x", []*quernv1.ClusterNode{a, b}, 2.5, "2.50 s of CPU, 2.50 ms per operation, 7 MiB (a, without other)"},
		"embedded":       {Embedded, []*quernv1.ClusterNode{a, b}, 0, "same process"},
		"another node":   {"x", []*quernv1.ClusterNode{a, {Node: "b", CpuSeconds: 9}}, 0, "does not report"},
		"started again":  {"x", []*quernv1.ClusterNode{b, a}, 0, "does not report"},
		"silent at last": {"x", []*quernv1.ClusterNode{a}, 0, "does not report"},
		"silent":         {"x", nil, 0, "does not report"},
		"no figures":     {"x", []*quernv1.ClusterNode{{Node: "a"}, {Node: "a"}}, 0, "does not report"},
	} {
		r, err := Run(t.Context(), Config{
			Target: &telling{fake: newFake(), nodes: tt.nodes}, TargetName: tt.target, Workload: "spawn", Keys: 1000, Duration: time.Minute,
		})
		if err != nil {
			t.Fatal(err)
		}
		if s := r.Sides(); r.TargetCPUSeconds != tt.cpu || (r.TargetRSSBytes != 0) != (tt.cpu != 0) || !strings.Contains(s[1].String(), tt.says) || s[0].RSSBytes == 0 {
			t.Errorf("%s: %v s, %d bytes, %v", name, r.TargetCPUSeconds, r.TargetRSSBytes, s)
		}
	}
}

func TestUsageOfACluster(t *testing.T) {
	r := Result{Ops: 1000, Store: "postgres"}
	r.target(usage{"a": {CpuSeconds: 1}, "b": {CpuSeconds: 2}, "gone": {CpuSeconds: 1}},
		usage{"a": {CpuSeconds: 2, MemoryBytes: 1 << 20}, "b": {CpuSeconds: 4, MemoryBytes: 1 << 20}, "new": {CpuSeconds: 9}})
	if got := r.Sides()[1].String(); got != "3.00 s of CPU, 3.00 ms per operation, 2 MiB (a + b, without gone, new, PostgreSQL)" {
		t.Error(got)
	}
}
