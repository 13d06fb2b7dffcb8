package replica

import (
	"errors"
	"maps"
	"slices"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/replicated"
)

// These are the states of a replica that has trouble, as the CLI displays them. Package wire has the others.
const (
	replicaBehind  = "behind"  // missing recent commits
	replicaFilling = "filling" // catching up
	replicaFailing = "failing" // unable to commit
)

// state returns the replica's own view of its state.
func (r *Replica) state() string {
	switch err := r.Failing(); {
	case errors.Is(err, errFilling):
		return replicaFilling
	case err != nil:
		return replicaFailing
	default:
		return wire.ReplicaCopy
	}
}

// leads reports whether this replica is the Raft leader.
func (r *Replica) leads() bool {
	s := r.store.Load()
	return slices.ContainsFunc(s.Members(), func(m replicated.Member) bool { return m.Leads && m.ID == s.Member() })
}

// Leader returns the name of the node that is the Raft leader, or "" if none is known. It does not block.
func (r *Replica) Leader() string {
	id := r.store.Load().Leader()
	for name, p := range r.cfg.View().Replicas {
		if p.ID == id {
			return name
		}
	}
	return ""
}

func (r *Replica) gauges() map[string]func() float64 {
	return map[string]func() float64{
		"quern_store_open": func() float64 {
			if r.Failing() != nil {
				return 0
			}
			return 1
		},
		"quern_store_damaged": func() float64 {
			if r.Damage() != nil {
				return 1
			}
			return 0
		},
		"quern_store_leader": func() float64 {
			if r.leads() {
				return 1
			}
			return 0
		},
		"quern_store_free_bytes":    r.store.Room,
		"quern_store_replicas_away": func() float64 { return float64(len(r.absent())) },
		"quern_store_voters_away":   func() float64 { return float64(len(r.absentVoters())) },

		"quern_store_compaction_backlog_bytes": func() float64 { return float64(r.store.Backlog()) },
		"quern_store_throttled_ratio":          r.store.Throttled,
	}
}

// register adds the replica's gauges to the node's metrics. Close removes the gauges
// again.
func (r *Replica) register() {
	set := r.cfg.Metrics
	for name, value := range r.gauges() {
		set.UnregisterMetric(name) // an earlier node that used this metrics set may have registered the same gauge
		set.NewGauge(name, value)
	}
}

// behindEntries is the number of committed Raft log entries that a replica may be missing before
// it is reported as behind. The number is not 0 because some entries are always in flight.
const behindEntries = 1000

// Describe fills in this replica's state. If this replica is the leader, Describe also lists the
// replicas that are behind. r may be nil.
func (r *Replica) Describe(to *quernv1.ClusterNode) {
	if r == nil {
		return
	}
	to.Replica = r.state()
	to.LeadsStore = r.leads()
	s := r.store.Load()
	to.HandingOverVote = r.cfg.View().Self.State == cluster.Draining && !s.HandedOver()
	for _, m := range s.Members() {
		if m.ID == s.Member() && m.Votes && to.GetReplica() == wire.ReplicaCopy {
			to.Replica = wire.ReplicaVotes
		}
		if node, _ := r.find(m.ID); node != "" && m.Behind > behindEntries {
			to.ReplicasBehind = append(to.ReplicasBehind, node)
		}
	}
}

// KeepsVote takes the description of a draining voter, and reports whether it has given up on handing over its vote.
// That happens if no leader has answered it.
func KeepsVote(n *quernv1.ClusterNode) bool {
	return !n.GetHandingOverVote() && n.GetReplica() != wire.ReplicaCopy
}

// DescribeCluster marks the voters and the replicas that are behind or down. It adds the zones, and the nodes that have a
// replica but are not cluster members. r may be nil.
func (r *Replica) DescribeCluster(out *quernv1.ClusterServiceStatusResponse) {
	if r == nil {
		return
	}
	var behind []string
	there := make(map[string]bool)
	for _, n := range out.GetNodes() {
		behind = append(behind, n.GetReplicasBehind()...)
		there[n.GetNode()] = true
	}
	for _, n := range out.GetNodes() {
		switch state := n.GetReplica(); {
		case n.GetState() == wire.StateUnreachable:
			n.Replica = wire.ReplicaAway
		case (state == wire.ReplicaCopy || state == wire.ReplicaVotes) && slices.Contains(behind, n.GetNode()):
			n.Replica = replicaBehind
		}
	}
	all := r.cfg.View().Replicas
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !there[name] {
			out.Nodes = append(out.Nodes, &quernv1.ClusterNode{Node: name, Addr: all[name].Addr, State: wire.StateUnreachable, Replica: wire.ReplicaAway})
		}
	}
	voters := r.store.Load().Voters()
	for _, n := range out.GetNodes() {
		p := all[n.GetNode()]
		n.Zone, n.Voter = p.Zone, slices.Contains(voters, p.ID)
	}
}
