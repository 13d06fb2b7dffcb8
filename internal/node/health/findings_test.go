package health

import (
	"io"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/security/certs"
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

// TestRemedyForFailedBackups checks that the advice for a failed backup covers its cause.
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

// TestFindingsOfFacts checks the threshold and the text of each finding about the store, the clock and the
// credentials.
func TestFindingsOfFacts(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	for _, test := range []struct {
		facts Facts
		want  string // the start of the only finding, or empty if there must be none
	}{
		{Facts{Store: StoreFacts{Postgres: true}}, ""},
		{Facts{Store: StoreFacts{Postgres: true, Away: true}}, "the store is unreachable, is read-only"},
		{Facts{Store: StoreFacts{Away: true}}, "the store is unreachable: calls fail"},
		{Facts{Store: StoreFacts{Away: true, CatchingUp: "3 MB are copied"}}, "the replica is catching up: 3 MB are copied"},
		{Facts{Store: StoreFacts{Damage: io.ErrUnexpectedEOF}}, "the data directory is damaged: unexpected EOF"},
		{Facts{Store: StoreFacts{HasDisk: true, Room: 3e9}}, ""},
		{Facts{Store: StoreFacts{HasDisk: true, Room: 1.5e9}}, "the disk is nearly full: writes will be rejected after another 1.5 GB"},
		{Facts{Store: StoreFacts{Backlog: 8e8, Throttled: 0.01}}, ""},
		{Facts{Store: StoreFacts{Backlog: 8e8, Throttled: 0.5}}, "writes are slowed down because compactions are behind: this node's backlog is 800 MB"},
		{Facts{Shards: 21, PausedShards: 21}, "all messages, reminders and tasks are paused"},
		{Facts{Shards: 21, PausedShards: 1}, "the messages, reminders and tasks of some shards"},
		{Facts{Store: StoreFacts{HasDisk: true}}, "the disk is full: writes are rejected unless"},
		{Facts{Store: StoreFacts{HasDisk: true, Away: true, Stalled: true}}, "the disk is full: the node has stopped"},
		{Facts{Store: StoreFacts{HasDisk: true, Room: math.NaN()}}, ""},
		{Facts{Store: StoreFacts{HasDisk: true, Room: math.NaN(), ReservesSpace: true}}, "the file system does not report"},
		{Facts{View: &controller.View{Fresh: true, Skew: 4 * time.Second}}, ""},
		{Facts{View: &controller.View{Fresh: true, Skew: -9 * time.Second, Skewed: true}}, "the clock is off by -9 s"},
		{Facts{Certificates: []certs.Expiry{{File: "certificate", Remaining: day, Lifetime: 2 * day}}}, ""},
		{Facts{Certificates: []certs.Expiry{{File: "authority", Remaining: day, Lifetime: 90 * day}}}, "the TLS authority expires in 24 hours"},
		{Facts{AccessFileRefused: true}, "the access file is invalid"},
		{Facts{AccessRemaining: map[string]time.Duration{"ann": 8 * day, "bob": -day}}, "access for bob has expired"},
	} {
		found := test.facts.Findings()
		if len(found) != min(1, len(test.want)) || len(found) == 1 && !strings.HasPrefix(found[0].GetWhat(), test.want) {
			t.Errorf("%+v: got %v, want %q", test.facts, found, test.want)
		}
	}
}

// TestAFailedStoreIsNotBlamedOnConsul checks the findings of a node that has no session, which is also the
// case after it has left the cluster because of its store.
func TestAFailedStoreIsNotBlamedOnConsul(t *testing.T) {
	t.Parallel()
	for away, want := range map[bool]string{true: "not in the cluster", false: "Consul is unreachable"} {
		found := (&Facts{Activity: new(quernv1.NodeActivity), Store: StoreFacts{Away: away}, View: new(controller.View)}).Findings()
		if len(found) == 0 || !strings.Contains(found[len(found)-1].GetWhat(), want) {
			t.Errorf("the store is away: %t: got %v, want %q", away, found, want)
		}
	}
}

func TestRemedyForSlownessFitsTheNode(t *testing.T) {
	t.Parallel()
	f := Facts{Activity: &quernv1.NodeActivity{
		Points:  []*quernv1.ActivityPoint{{Commits: append(make([]uint64, 100), 1)}},
		Methods: []*quernv1.MethodActivity{{Handler: &quernv1.Latency{Slowest: 1}}},
	}}
	if found := f.activityFindings(); len(found) != 2 || strings.Contains(found[0].GetRemedy(), "PostgreSQL") {
		t.Errorf("on the embedded store, the findings are %v", found)
	}
	f.Stall = time.Second
	for _, found := range f.activityFindings() {
		if remedy := found.GetRemedy(); strings.Contains(remedy, "disk") || strings.Contains(remedy, "task") {
			t.Errorf("a starved node advises: %s", remedy)
		}
	}
}
