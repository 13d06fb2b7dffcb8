package node

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"sync"
	"time"
	"weak"

	"github.com/quern-io/quern/internal/node/health"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// Activity reports the recent activity of all nodes. The response must not be modified.
func (n *Node) Activity(ctx context.Context, _ *quernv1.MaintenanceServiceActivityRequest) (*quernv1.MaintenanceServiceActivityResponse, error) {
	return n.monitor.Activity(ctx), nil
}

// survey implements health.Monitor.Survey.
func (n *Node) survey(ctx context.Context, after map[string]int64) health.Survey {
	self := n.cfg.Node
	s := health.Survey{Asker: self, Consoles: make(map[string]string), Shards: make(map[string][]uint32)}
	var asking sync.WaitGroup
	asking.Go(func() { s.Status, s.Reports = n.surveyOthers(ctx, after) })
	own := health.Report{Node: self, Activity: n.activityHere(ctx, after[self])}
	asking.Wait()
	s.Reports = append(s.Reports, own)
	if n.member == nil {
		s.Consoles[self], s.Shards[self] = n.HTTPAddr(), n.servedShards()
		return s
	}
	s.Reports = append(n.surveyAbsent(ctx, s.Absent()), s.Reports...)
	wire.JudgeStops(s.Status)
	v := n.member.seen()
	for _, m := range v.Members {
		if m.Passing {
			s.Consoles[m.Name] = m.HTTP
		}
	}
	for shard := range n.info.Shards {
		if owner, _, ok := v.Owner(shard); ok {
			s.Shards[owner.Name] = append(s.Shards[owner.Name], shard)
		}
	}
	return s
}

// surveyOthers returns the status, and a report for each other running node in it. A node's details and its
// activity come from one call, so the report has an error if the details are missing.
func (n *Node) surveyOthers(ctx context.Context, after map[string]int64) (*quernv1.ClusterServiceStatusResponse, []health.Report) {
	if n.member == nil {
		return n.status(ctx), nil
	}
	var mu sync.Mutex
	var reports []health.Report
	status := n.member.statusFrom(func(node, addr string) (*quernv1.ClusterNode, error) {
		answer, err := n.member.router.AskActivity(ctx, node, addr, after[node])
		mu.Lock()
		defer mu.Unlock()
		reports = append(reports, health.Report{Node: node, Activity: answer.GetActivity(), Err: err})
		return answer.GetNode(), err
	})
	return status, reports
}

// absentTimeout limits the wait for the nodes that are not in the cluster, most of which are down.
const absentTimeout = 500 * time.Millisecond

// surveyAbsent returns a report for each of the given nodes that is running although it is not in the cluster,
// and corrects its status.
func (n *Node) surveyAbsent(ctx context.Context, absent []*quernv1.ClusterNode) []health.Report {
	ctx, cancel := context.WithTimeout(ctx, absentTimeout)
	defer cancel()
	reports := make([]health.Report, len(absent))
	var asking sync.WaitGroup
	for i, of := range absent {
		asking.Go(func() {
			answer, err := n.member.router.AskActivity(ctx, of.GetNode(), of.GetAddr(), math.MaxInt64)
			if err == nil && answer.GetActivity().GetNode() == of.GetNode() { // another node may have taken the address
				reports[i] = health.Report{Node: of.GetNode(), Activity: answer.GetActivity()}
				correctAbsent(of, answer.GetNode())
			}
		})
	}
	asking.Wait()
	return slices.DeleteFunc(reports, func(r health.Report) bool { return r.Activity == nil })
}

// activityHere returns this node's activity, with only the data points that are newer than the
// given time.
func (n *Node) activityHere(ctx context.Context, after int64) *quernv1.NodeActivity {
	out := n.runtime.Activity(ctx)
	out.Node = n.cfg.Node
	facts := health.Facts{
		Activity: out, Store: n.storeFacts(), Certificates: n.certs.Expiries(),
		AccessFileRefused: n.access.FileRefused(), AccessRemaining: n.access.Remaining(),
		PausedShards: n.runtime.PausedShards(), Runaways: n.runtime.Runaways(), OldestHold: n.runtime.OldestHold(), StuckPass: n.runtime.StuckPass(),
		ClockLead: n.runtime.ClockLead(), Logged: n.problems.Current(),
		Shards:      len(n.servedShards()),
		HoldLoad:    n.runtime.HoldLoad(),
		Containment: n.runtime.Containment(),
	}
	facts.Backlogs, facts.TaskBacklogs = n.runtime.Backlogs(health.NamedBacklogs)
	if m := n.clientMemory; m != nil {
		facts.ClientBytes, facts.ClientLimit = m.Used(), m.Limit()
	}
	if n.member != nil {
		facts.View = n.member.seen()
		facts.BadLinks = n.member.prober.Troubles()
	}
	out.Findings = facts.Findings()
	if after != math.MaxInt64 { // a peer that only asks about this node's health must not wait for other shards
		out.Findings = append(out.Findings, n.census.Findings(ctx)...)
	}
	out.Points = slices.DeleteFunc(out.GetPoints(), func(p *quernv1.ActivityPoint) bool { return p.GetAtMs() <= after })
	return out
}

// newCensus returns the node's census, and adds its metrics. The owner of shard 0 counts for the whole cluster.
func (n *Node) newCensus() *health.Census {
	c := &health.Census{APIs: n.apis(), Index: n, Now: n.env.Now, Counts: func() bool {
		return n.running.Load() != nil && !n.draining.Load() && slices.Contains(n.servedShards(), 0)
	}}
	if c.Now == nil {
		c.Now = n.env.TimeOfDay
	}
	census := weak.Make(c) // a set cannot remove a writer, and may outlive the node
	n.cfg.Metrics.RegisterMetricsWriter(func(w io.Writer) {
		if c := census.Value(); c != nil {
			c.WriteMetrics(w)
		}
	})
	return c
}

// storeFacts returns as much as the node's store can tell about itself.
func (n *Node) storeFacts() health.StoreFacts {
	facts := health.StoreFacts{Postgres: n.cfg.postgres(), ReservesSpace: n.cfg.MinFreeBytes >= 0}
	if s, ok := n.store.(interface{ Warnings() []string }); ok {
		facts.Warnings = s.Warnings()
	}
	if s, ok := n.store.(interface{ Usable() bool }); ok {
		facts.Away = !s.Usable()
	}
	if s, ok := n.store.(interface{ Damage() error }); ok {
		facts.Damage = s.Damage()
	}
	if s, ok := n.store.(interface{ Room() float64 }); ok {
		facts.HasDisk = true
		facts.Room = s.Room()
	}
	if s, ok := n.store.(throttledStore); ok {
		facts.Backlog, facts.Throttled = s.Backlog(), s.Throttled()
	}
	if n.member != nil && n.member.replica != nil {
		why := n.member.replica.Failing()
		facts.Away = why != nil
		facts.Damage = n.member.replica.Damage()
		facts.Stalled = errors.Is(why, storage.ErrFull)
		facts.CatchingUp, facts.Obstacle = n.member.replica.Progress()
	}
	return facts
}

// Diagnose returns the node's profiles, metrics, recent log and settings.
func (n *Node) Diagnose(ctx context.Context, in *quernv1.MaintenanceServiceDiagnoseRequest) (*quernv1.MaintenanceServiceDiagnoseResponse, error) {
	c := n.cfg
	c.Shards = n.info.Shards
	c.BackupDir = n.backupTarget.String()
	return health.Diagnose(ctx, in.GetProfileSeconds(), c.Metrics, n.log, c.settings())
}

// A throttledStore delays commits while its compactions are behind.
type throttledStore interface {
	Backlog() int64
	Throttled() float64
}
