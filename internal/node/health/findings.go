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
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/node/backups"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// findings is a list of problems.
type findings []*quernv1.Finding

// NewFinding returns an occurrence of a condition. The caller may add details to its remedy, and make it urgent.
func NewFinding(c *problem.Condition, what string) *quernv1.Finding {
	return &quernv1.Finding{Urgent: c.Urgent, Alert: c.Alert.Name, What: what, Remedy: c.Remedy}
}

// counted returns one if n is 1, and otherwise formats n with many.
func counted[N int | int64 | uint64](n N, one, many string) string {
	if n == 1 {
		return one
	}
	return fmt.Sprintf(many, n)
}

// add appends a finding and returns it. what is a format for fmt.Sprintf.
func (f *findings) add(c *problem.Condition, what string, about ...any) *quernv1.Finding {
	one := NewFinding(c, fmt.Sprintf(what, about...))
	*f = append(*f, one)
	return one
}

// Facts describe the current state of one node.
type Facts struct {
	actors.Containment

	Activity     *quernv1.NodeActivity
	View         *controller.View // nil for a standalone node
	BadLinks     []string         // see Prober.Troubles
	Store        StoreFacts
	Shards       int // the number of shards that the node serves
	PausedShards int
	Runaways     []actors.Runaway
	OldestHold   kind.Hold
	HoldLoad     actors.HoldLoad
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
	Postgres bool
	Away     bool     // the store cannot be used
	Stalled  bool     // it is away because its replica has stopped on a full disk
	Warnings []string // the checks that the store cannot make
	Damage   error    // the known damage in the data directory

	CatchingUp string // the progress of a replica that is catching up
	Obstacle   error  // what hinders that replica

	HasDisk       bool    // the store is on the node's disk, so that the next two fields apply
	Room          float64 // the bytes that can be written before the disk counts as full, or NaN if unknown
	ReservesSpace bool    // the store is set to keep some of the disk free

	Backlog   int64   // the bytes that the node's compactions have yet to rewrite
	Throttled float64 // the part of the recent time for which commits were delayed because of any node's backlog
}

func (s StoreFacts) throttles() bool { return s.Throttled > problem.WritesThrottled.Share }

// Findings returns the problems of the node.
func (f *Facts) Findings() []*quernv1.Finding {
	var found findings
	f.findAccess(&found)
	f.findSickness(&found)
	f.findStore(&found)
	for _, c := range f.Certificates {
		if c.EndsWithin(problem.CertificateEnds.Duration()) {
			ending := found.add(problem.CertificateEnds, "the TLS %s %s", c.File, ends(c.Remaining))
			ending.Urgent = c.Remaining < 0
		}
	}
	for _, p := range f.Logged {
		found = append(found, &quernv1.Finding{Urgent: p.Urgent, What: p.What, Remedy: p.Remedy})
	}
	for _, warning := range f.Store.Warnings {
		off := problem.ReplicaCheckOff
		if f.Store.Postgres {
			off = problem.PostgresCheckOff
		}
		found.add(off, "a check of the store is off: %s", warning)
	}
	if v := f.View; v != nil {
		if names := v.Dissenters(); len(names) > 0 {
			found.add(problem.PlacementDiffers, "the shards are spread, because these nodes lack --placement leader: %s", strings.Join(names, ", "))
		}
		switch {
		case v.Err != nil:
			found.add(problem.SettingsRefused, "the node cannot own shards: %v", v.Err)
		case !v.Fresh && f.Store.Away: // a node that cannot commit ends its session, even if Consul is healthy
			found.add(problem.NodeOutsideCluster, "the node is not in the cluster, and can own no shards")
		case !v.Fresh:
			found.add(problem.ConsulAway, "Consul is unreachable: the shards of a failed node cannot be taken over")
		}
	}
	if f.ClockLead > problem.StoredTimeAhead.Duration() {
		found.add(problem.StoredTimeAhead, "the time of grains is %v ahead of the node's clock: reminders run early", f.ClockLead.Round(time.Second))
	}
	if f.ReadOnlyShards > 0 {
		found.add(problem.ReadOnly, "an operator has made %d shards read-only: they refuse writes, and their messages wait", f.ReadOnlyShards)
	}
	if f.PausedShards > 0 {
		what := "all messages, reminders and tasks are paused" // without a number, because equal findings of several nodes are joined
		if f.PausedShards < f.Shards {
			what = "the messages, reminders and tasks of some shards are paused"
		}
		found.add(problem.GrainsPaused, "%s", what)
	}
	f.findLongHold(&found)
	f.findFrequentHolds(&found)
	if f.StuckPass != "" {
		found.add(problem.PassStuck, "%s", f.StuckPass)
	}
	f.findCrashes(&found)
	f.findUnknownBlocks(&found)
	for _, r := range f.Runaways {
		runaway := found.add(problem.MessageLoop, "%s of %s/%s keeps causing further messages without a delay", r.Method, r.Kind, r.Key)
		runaway.Kind, runaway.Key = r.Kind, r.Key
	}
	pressure := slices.Concat(overloadFindings(f.Overload), backlogFindings(f.Backlogs), taskFindings(f.TaskBacklogs), clientFindings(f.ClientBytes, f.ClientLimit))
	return slices.Concat(found, hangFindings(f.Hangs), blockFindings(f.Blocks), pressure, f.activityFindings())
}

func (f *Facts) findAccess(found *findings) {
	if f.AccessFileRefused {
		found.add(problem.AccessFileRefused, "the access file is invalid; the previous version remains in effect")
	}
	for _, user := range slices.Sorted(maps.Keys(f.AccessRemaining)) {
		if remaining := f.AccessRemaining[user]; remaining < problem.AccessEnds.Duration() {
			found.add(problem.AccessEnds, "access for %s %s", user, ends(remaining))
		}
	}
}

func (f *Facts) findStore(found *findings) {
	s := f.Store
	switch {
	case s.Damage != nil && f.View != nil:
		found.add(problem.ReplicaDamaged, "the replica is damaged: %v", s.Damage)
	case s.Damage != nil:
		found.add(problem.StoreDamaged, "the data directory is damaged: %v", s.Damage)
	}
	switch {
	case s.Stalled:
		found.add(problem.ReplicaStalled, "the disk is full: the node has stopped copying the data, and owns no shards")
	case s.HasDisk && s.Room <= 0:
		found.add(problem.DiskNearlyFull, "the disk is full: writes are rejected unless they remove data")
	case s.HasDisk && s.Room < problem.DiskNearlyFull.Limit/20:
		found.add(problem.DiskNearlyFull, "the disk is nearly full: writes will be rejected after another %.0f MB", math.Ceil(s.Room/1e6))
	case s.HasDisk && s.Room < problem.DiskNearlyFull.Limit:
		found.add(problem.DiskNearlyFull, "the disk is nearly full: writes will be rejected after another %.1f GB", s.Room/1e9)
	case s.HasDisk && math.IsNaN(s.Room) && s.ReservesSpace:
		found.add(problem.FreeSpaceUnknown, "the file system does not report its free space: the node cannot keep the disk from filling up")
	}
	if s.throttles() {
		found.add(problem.WritesThrottled, "writes are slowed down because compactions are behind: this node's backlog is %.0f MB", float64(s.Backlog)/1e6)
	}
	switch {
	case s.Obstacle != nil:
		found.add(problem.ReplicaHindered, "the replica has trouble catching up (%s): %v", s.CatchingUp, s.Obstacle)
	case s.CatchingUp != "":
		found.add(problem.ReplicaCatchingUp, "the replica is catching up: %s", s.CatchingUp)
	case s.Away && s.Postgres:
		found.add(problem.PostgresAway, "the store is unreachable, is read-only or may have lost commits: calls fail")
	case s.Away && !s.Stalled:
		found.add(problem.StoreAway, "the store is unreachable: calls fail with STORE_UNAVAILABLE")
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

// unexplained has the reasons of failed calls that need a finding of their own. For a reason such as MOVING or READ_ONLY,
// another finding names the cause, and ends with it.
var unexplained = []failure.Reason{
	failure.DeadlineExceeded, failure.HandlerFailed, failure.Internal, failure.OutcomeUnknown, failure.Overloaded, failure.StoreUnavailable,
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
	for _, reason := range unexplained {
		if rate := float64(failed[reason.String()]) / seconds; rate > problem.CallsFail.Limit {
			one := found.add(problem.CallsFail, "%s with %s", counted(int(math.Round(rate)), "1 call per second fails", "%d calls per second fail"), reason.String())
			if reason == failure.DeadlineExceeded { // the log has nothing about those
				one.Remedy = "The callers give up before their replies are ready. Look for a slow method, slow commits or a lack of CPU, or give the callers more time."
			}
		}
	}
	if slow := actors.Quantile(commits, 0.99); slow > problem.CommitsSlow.Limit && !f.Store.throttles() {
		cause := problem.CommitsSlow
		if f.Store.Postgres {
			cause = problem.PostgresCommitsSlow
		} else if f.View != nil {
			cause = problem.ReplicatedCommitsSlow
		}
		one := found.add(cause, "p99 commit latency is %.0f ms", 1000*slow)
		one.Remedy = f.slownessRemedy(cause.Remedy)
	}
	if rate := float64(evicted) / seconds; rate > problem.MemoryTight.Limit {
		found.add(problem.MemoryTight, "%.0f grains per second are evicted from memory", rate)
	}
	defects, last := uint64(0), int64(0)
	for _, p := range points {
		defects += p.GetDefects()
		if p.GetDefects() > 0 {
			last = p.GetAtMs()
		}
	}
	if defects > 0 {
		found.add(problem.Defect, "a handler or task panicked, most recently at %s; that call or attempt failed", time.UnixMilli(last).UTC().Format("15:04 UTC"))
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
			down := found.add(problem.NodeDown, "the node is not responding")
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
				stuck := found.add(problem.MoveFailed, "shard %d could not be moved to %s: %s", m.GetShard(), cmp.Or(m.GetTo(), "another node"), m.GetWhy())
				stuck.Nodes = []string{n.GetNode()}
			}
		}
	}
	if s.GetShardsOwned() < s.GetShardsTotal() {
		found.add(problem.ShardsWithoutNode, "%d of %d shards have no owner: calls for their keys wait or fail with MOVING", s.GetShardsTotal()-s.GetShardsOwned(), s.GetShardsTotal())
	}
	found.findReplicas(s.GetNodes())
	if len(policies) > 1 {
		found.add(problem.AccessDiffers, "the nodes have different access rules")
	}
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		if kinds[kind] < up {
			found.add(problem.KindMissing, "only %d of %d nodes serve the kind %s", kinds[kind], up, kind)
		}
	}
	return append(found, backupFindings(s.GetNodes())...)
}

// backupFindings returns the problems with the backups of a cluster.
func backupFindings(nodes []*quernv1.ClusterNode) (found findings) {
	every := 0.0
	for _, n := range nodes {
		every = max(every, n.GetBackups().GetEverySeconds())
		if why := n.GetBackups().GetError(); why != "" {
			failing := found.add(problem.BackupsFail, "backups fail: %s", why)
			failing.Nodes = []string{n.GetNode()}
		}
	}
	if age := backups.NewestAge(nodes); every > 0 && age > problem.BackupOld.Limit*every {
		what := "there is no backup yet"
		if !math.IsInf(age, 1) {
			what = "the newest backup is " + (time.Duration(age) * time.Second).String() + " old"
		}
		found.add(problem.BackupOld, "%s", what)
	}
	return found
}
