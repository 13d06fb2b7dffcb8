package health

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/node/backups"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/backup"
)

// Findings report the same problems as the alerts in deploy/alerts.yaml, but without a delay and
// without requiring Prometheus. Findings use the same names and thresholds as the alerts.

const (
	lowDiskSpace   = 2e9 // bytes
	slowCommit     = 0.1 // p99 commit latency in seconds
	manyEvictions  = 1000
	longLead       = 2 * controller.MaxSkew // a shard can get that far ahead by moving between two nodes
	longHold       = 20.0                   // seconds; more than a takeover
	soon           = 7 * 24 * time.Hour
	failuresSecond = 1.0
)

const nodeDown = "QuernNodeDown"

// findings is a list of problems.
type findings []*quernv1.Finding

// add appends a finding and returns it. what is a format for fmt.Sprintf.
func (f *findings) add(urgent bool, alert, remedy, what string, about ...any) *quernv1.Finding {
	one := &quernv1.Finding{Urgent: urgent, Alert: alert, What: fmt.Sprintf(what, about...), Remedy: remedy}
	*f = append(*f, one)
	return one
}

// Facts describe the current state of one node.
type Facts struct {
	actors.Containment

	Activity     *quernv1.NodeActivity
	View         *controller.View // nil for a standalone node
	Store        StoreFacts
	Shards       int // the number of shards that the node serves
	PausedShards int
	Runaways     []actors.Runaway
	OldestHold   kind.Hold
	StuckPass    string        // see actors.Runtime.StuckPass
	ClockLead    time.Duration // see actors.Runtime.ClockLead
	Backlogs     []actors.Backlog
	TaskBacklogs []actors.TaskBacklog
	Logged       []problem.Problem
	// ClientBytes is the memory of connections, requests and watches. ClientLimit is 0 if it has no limit.
	ClientBytes, ClientLimit int64

	Certificates      []certs.Expiry
	AccessFileRefused bool
	AccessRemaining   map[string]time.Duration // by user, for the users who expire
}

// StoreFacts describe the current state of a node's store.
type StoreFacts struct {
	Postgres     bool
	Away         bool     // the store cannot be used
	Stalled      bool     // it is away because its replica has stopped on a full disk
	ReplicasAway int      // the number of replicas whose nodes are not running
	Warnings     []string // the checks that the store cannot make

	HasDisk       bool    // the store is on the node's disk, so that the next two fields apply
	Room          float64 // the bytes that can be written before the disk counts as full, or NaN if unknown
	ReservesSpace bool    // the store is set to keep some of the disk free
}

// Findings returns the problems of the node.
func (f *Facts) Findings() []*quernv1.Finding {
	var found findings
	f.findAccess(&found)
	f.findSickness(&found)
	f.findStore(&found)
	for _, c := range f.Certificates {
		if c.EndsWithin(soon) {
			found.add(c.Remaining < 0, "QuernCertificateEnds", "Replace the file. The node reloads it without a restart.",
				"the TLS %s %s", c.File, ends(c.Remaining))
		}
	}
	for _, p := range f.Logged {
		found.add(p.Urgent, "", p.Remedy, "%s", p.What)
	}
	for _, warning := range f.Store.Warnings {
		remedy := `See "quern help replication".`
		if f.Store.Postgres {
			remedy = "See the requirements for PostgreSQL in the manual."
		}
		found.add(false, "", remedy, "a check of the store is off: %s", warning)
	}
	if v := f.View; v != nil {
		if names := v.Dissenters(); len(names) > 0 {
			found.add(false, "", "Start all nodes with the same --placement.",
				"the shards are spread, because these nodes lack --placement leader: %s", strings.Join(names, ", "))
		}
		switch {
		case v.Err != nil:
			found.add(true, "", "Correct the node's settings and restart it.", "the node cannot own shards: %v", v.Err)
		case !v.Fresh && f.Store.Away: // a node that cannot commit ends its session, even if Consul is healthy
			found.add(true, "", "Bring back the store, and the node rejoins. If it does not, check Consul.",
				"the node is not in the cluster, and can own no shards")
		case !v.Fresh:
			found.add(true, "QuernConsulAway", `Bring Consul back, or check that it has a leader with "consul operator raft list-peers".`,
				"Consul is unreachable: the shards of a failed node cannot be taken over")
		}
	}
	if f.ClockLead > longLead {
		found.add(true, "QuernStoredTimeAhead",
			`If the node's clock is behind, correct it. Otherwise a clock was ahead earlier: wait for ten times the lead, or `+
				`export the keys and import them into a new store with --allow-future-epoch. See "quern help clocks".`,
			"the time of grains is %v ahead of the node's clock: reminders run early", f.ClockLead.Round(time.Second))
	}
	if f.ReadOnlyShards > 0 {
		found.add(true, "QuernReadOnly", `Unless another store has replaced this one, run "quern cluster read-only off".`,
			"an operator has made %d shards read-only: they refuse writes, and their messages wait", f.ReadOnlyShards)
	}
	if f.PausedShards > 0 {
		what := "all messages, reminders and tasks are paused" // without a number, because equal findings of several nodes are joined
		if f.PausedShards < f.Shards {
			what = "the messages, reminders and tasks of some shards are paused"
		}
		found.add(false, "QuernGrainsPaused", `If the pause is no longer needed, run "quern grain resume".`, "%s", what)
	}
	if h := f.OldestHold; h.Seconds > longHold {
		held := found.add(true, "QuernGrainHeld", `Find the node of the home with "quern cluster where", and bring back that node or its store. The hold then ends by itself.`,
			"a transaction has held %s/%s for %.0f s; its home is %q in shard %d", h.Kind, h.Key, h.Seconds, h.Home, h.Shard)
		held.Kind, held.Key = h.Kind, h.Key
	}
	if f.StuckPass != "" {
		found.add(false, "", `Correct the grain or the program. The node tries again every minute, and "quern grain kinds" shows which indexes cannot be queried until then.`, "%s", f.StuckPass)
	}
	f.findCrashes(&found)
	f.findUnknownBlocks(&found)
	for _, r := range f.Runaways {
		runaway := found.add(false, "", `Check the period of the grain's reminder. "quern grain pause" stops all messages, and "quern grain drop" deletes one.`,
			"%s of %s/%s keeps causing further messages without a delay", r.Method, r.Kind, r.Key)
		runaway.Kind, runaway.Key = r.Kind, r.Key
	}
	pressure := slices.Concat(overloadFindings(f.Overload), backlogFindings(f.Backlogs), taskFindings(f.TaskBacklogs), clientFindings(f.ClientBytes, f.ClientLimit))
	return slices.Concat(found, hangFindings(f.Hangs), blockFindings(f.Blocks), pressure, f.activityFindings())
}

func (f *Facts) findAccess(found *findings) {
	if f.AccessFileRefused {
		found.add(false, "QuernAccessFileRefused", `The log has the error. "quern access check FILE" checks a corrected file.`,
			"the access file is invalid; the previous version remains in effect")
	}
	for _, user := range slices.Sorted(maps.Keys(f.AccessRemaining)) {
		if remaining := f.AccessRemaining[user]; remaining < soon {
			found.add(false, "QuernAccessEnds", "Give that user a later expiry date or a new token in the access file.",
				"access for %s %s", user, ends(remaining))
		}
	}
}

func (f *Facts) findStore(found *findings) {
	s := f.Store
	const freeSpace = `Free up space on the disk that holds the data directory, or delete data and then run "quern store compact".`
	switch {
	case s.Stalled:
		found.add(true, "QuernDiskNearlyFull", "Free up space on the disk that holds the data directory, and the node rejoins. Or delete "+
			"data through the other nodes, and then start this node with an empty data directory.",
			"the disk is full: the node has stopped copying the data, and owns no shards")
	case s.HasDisk && s.Room <= 0:
		found.add(true, "QuernDiskNearlyFull", freeSpace, "the disk is full: writes are rejected unless they remove data")
	case s.HasDisk && s.Room < lowDiskSpace/20:
		found.add(true, "QuernDiskNearlyFull", freeSpace, "the disk is nearly full: writes will be rejected after another %.0f MB", math.Ceil(s.Room/1e6))
	case s.HasDisk && s.Room < lowDiskSpace:
		found.add(true, "QuernDiskNearlyFull", freeSpace, "the disk is nearly full: writes will be rejected after another %.1f GB", s.Room/1e9)
	case s.HasDisk && math.IsNaN(s.Room) && s.ReservesSpace:
		found.add(false, "", "Monitor the disk by other means, or move the data directory to another file system.",
			"the file system does not report its free space: the node cannot keep the disk from filling up")
	}
	switch {
	case s.Away && s.Postgres:
		found.add(true, "QuernStoreAway", `The log and "quern store status" give the reason. If PostgreSQL is down, bring it back, and the node recovers automatically.`,
			"the store is unreachable, is read-only or may have lost commits: calls fail")
	case s.Away && !s.Stalled:
		found.add(true, "QuernStoreAway", "Bring back a majority of the nodes, or repair the disk named in the log. The node then recovers automatically. No acknowledged write is lost.",
			"the store is unreachable: calls fail with STORE_UNAVAILABLE")
	}
	if s.ReplicasAway > 0 {
		found.add(false, "QuernReplicaAway", `Find the node with "quern cluster status". Unless it reports a problem here, restart it. If its disk is lost, use an empty data directory.`,
			"replicas that are down: %d", s.ReplicasAway)
	}
}

func ends(remaining time.Duration) string {
	if remaining < 0 {
		return "has expired"
	}
	return fmt.Sprintf("expires in %.0f hours", remaining.Hours())
}

// slownessRemedy returns the usual remedy for something slow, unless the whole process has been held up.
func (f *Facts) slownessRemedy(usual string) string {
	if f.Stall > 0 {
		return "The whole process has recently been held up, so its machine is short of CPU or was paused. Give it more CPU, or reduce the load."
	}
	return usual + " A machine that is short of CPU has the same effect."
}

// activityFindings returns the problems that show in a node's activity over the last hour.
func (f *Facts) activityFindings() (found findings) {
	now := f.Activity
	points := now.GetPoints()
	lately := points[max(0, len(points)-6):]
	seconds := float64(max(1, len(lately))) * 10
	failed, evicted := make(map[string]uint64), uint64(0)
	var commits []uint64
	for _, p := range lately {
		for reason, n := range p.GetFailed() {
			failed[reason] += n
		}
		evicted += p.GetEvicted()
		commits = addCounts(commits, p.GetCommits())
	}
	for _, reason := range slices.Sorted(maps.Keys(failed)) {
		if rate := float64(failed[reason]) / seconds; rate > failuresSecond {
			found.add(true, "QuernCallsFail", `See "quern help errors" for the meaning of this reason, and the node's log for the cause.`, "%.0f calls per second fail with %s", rate, reason)
		}
	}
	if slow := actors.Quantile(commits, 0.99); slow > slowCommit {
		cause := "The disk"
		if f.Store.Postgres {
			cause = "PostgreSQL or the network"
		} else if f.View != nil {
			cause = "A disk or the network"
		}
		remedy := f.slownessRemedy(cause + " may be slow, and every reply has to wait for its commit.")
		found.add(false, "QuernCommitsSlow", remedy, "p99 commit latency is %.0f ms", 1000*slow)
	}
	if rate := float64(evicted) / seconds; rate > manyEvictions {
		found.add(false, "QuernMemoryTight", "Evicted grains are reloaded on their next call. Raise --memory-budget or --resident-limit, or give the node more memory.",
			"%.0f grains per second are evicted from memory", rate)
	}
	defects, last := uint64(0), int64(0)
	for _, p := range points {
		defects += p.GetDefects()
		if p.GetDefects() > 0 {
			last = p.GetAtMs()
		}
	}
	if defects > 0 {
		found.add(true, "QuernDefect", "The stack trace is in the log. Fix the handler, or report a bug if the kind is built into Quern.",
			"a handler or task panicked, most recently at %s; that call or attempt failed", time.UnixMilli(last).UTC().Format("15:04 UTC"))
	}
	return slices.Concat(found, f.methodFindings(), troubleFindings(now))
}

func addCounts(sum, more []uint64) []uint64 {
	for i, n := range more {
		if i == len(sum) {
			sum = append(sum, 0)
		}
		sum[i] += n
	}
	return sum
}

// clusterFindings returns the problems that show in the cluster's status.
func clusterFindings(s *quernv1.ClusterServiceStatusResponse) (found findings) {
	policies, kinds, up := make(map[string]bool), make(map[string]int), 0
	for _, n := range s.GetNodes() {
		if n.GetState() == wire.StateUnreachable {
			down := found.add(true, nodeDown, "The other nodes take over its keys after 5 s. Check its process and the end of its log, then restart it with the same data.",
				"the node is not responding")
			down.Nodes = []string{n.GetNode()}
			continue
		}
		up++
		if !n.GetAccessUnknown() {
			policies[fmt.Sprint(n.GetAccess(), n.GetAccessEnforced())] = true
		}
		for _, kind := range n.GetKinds() {
			kinds[kind]++
		}
		for _, m := range n.GetMoves() {
			if m.GetTakenBack() > 0 {
				stuck := found.add(false, "", "The move is retried automatically.", "shard %d could not be moved to %s: %s", m.GetShard(), cmp.Or(m.GetTo(), "another node"), m.GetWhy())
				stuck.Nodes = []string{n.GetNode()}
			}
		}
	}
	if s.GetShardsOwned() < s.GetShardsTotal() {
		found.add(true, "QuernShardsWithoutNode", "If a node has just failed, wait 10 s. If the problem persists, check Consul first, then start the missing node.",
			"%d of %d shards have no owner: calls for their keys wait or fail with MOVING", s.GetShardsTotal()-s.GetShardsOwned(), s.GetShardsTotal())
	}
	if len(policies) > 1 {
		found.add(false, "", "Give all nodes the same access file.", "the nodes have different access rules")
	}
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		if kinds[kind] < up {
			found.add(false, "", "Run a binary that includes this kind on every node.", "only %d of %d nodes serve the kind %s", kinds[kind], up, kind)
		}
	}
	return append(found, backupFindings(s.GetNodes())...)
}

// backupFindings returns the problems with the backups of a cluster.
func backupFindings(nodes []*quernv1.ClusterNode) (found []*quernv1.Finding) {
	every := 0.0
	for _, n := range nodes {
		every = max(every, n.GetBackups().GetEverySeconds())
		if why := n.GetBackups().GetError(); why != "" {
			remedy := "Check the target (--backup-dir) and its credentials."
			if strings.Contains(why, backup.ErrBusy.Error()) { // other nodes report only the text of their errors
				remedy = "Wait until the other process has finished. If that process is frozen, resume it or stop it."
			}
			found = append(found, &quernv1.Finding{
				Nodes: []string{n.GetNode()}, What: "backups fail: " + why, Remedy: remedy + " Existing backups are not affected.",
			})
		}
	}
	if age := backups.NewestAge(nodes); every > 0 && age > 2*every {
		what := "there is no backup yet"
		if !math.IsInf(age, 1) {
			what = "the newest backup is " + (time.Duration(age) * time.Second).String() + " old"
		}
		found = append(found, &quernv1.Finding{
			Alert: "QuernBackupOld", What: what,
			Remedy: `Look for "backup" in the nodes' logs, or run "quern backup" to see the error. If backups take longer than --backup-every, raise it.`,
		})
	}
	return found
}
