package health

import (
	"slices"
	"strings"
	"testing"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/cluster/controller"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/backup"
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

// TestRemedyForFailedBackups checks that the advice for a failed backup fits its cause.
func TestRemedyForFailedBackups(t *testing.T) {
	t.Parallel()
	for why, want := range map[string]string{
		backup.ErrBusy.Error() + " to /backups": "If that process is frozen",
		"backup: /backups is not writable":      "Check the target",
	} {
		found := backupFindings([]*quernv1.ClusterNode{{Backups: &quernv1.BackupStatus{Error: why}}})
		if len(found) != 1 || !strings.Contains(found[0].GetRemedy(), want) {
			t.Errorf("%s: got %v, want %q", why, found, want)
		}
	}
}

// TestAFailedStoreIsNotBlamedOnConsul checks the findings of a node that has no session, which is also the
// case after it has left the cluster because of its store.
func TestAFailedStoreIsNotBlamedOnConsul(t *testing.T) {
	t.Parallel()
	for open, want := range map[float64]string{0: "not in the cluster", 1: "Consul is unreachable"} {
		set := metrics.NewSet()
		set.NewGauge("quern_store_open", func() float64 { return open })
		found := (&Facts{Activity: new(quernv1.NodeActivity), Metrics: set, View: new(controller.View)}).Findings()
		if len(found) == 0 || !strings.Contains(found[len(found)-1].GetWhat(), want) {
			t.Errorf("quern_store_open is %v: got %v, want %q", open, found, want)
		}
	}
}
