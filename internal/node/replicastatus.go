package node

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// These are the states of a node's replica, as the CLI displays them.
const (
	replicaVotes   = "votes"   // a voter; a majority of voters acknowledges each commit
	replicaCopy    = "copy"    // up to date, but not a voter
	replicaBehind  = "behind"  // missing recent commits
	replicaFilling = "filling" // catching up
	replicaFailing = "failing" // unable to commit
	replicaAway    = "away"    // the replica's node is not running
)

// removed is the state that an operator requests for a node that is gone permanently, in order to
// drop that node's replica.
const removed cluster.State = "removed"

// remove drops the replica of a node that is not running.
func (m *member) remove(ctx context.Context, name string) error {
	all := m.seen().Replicas
	if to, _ := m.named(name); to.Passing {
		return failure.New(failure.ConditionFailed, "node %s is running: stop it first", name)
	}
	if m.replica == nil {
		return failure.New(failure.ConditionFailed, "this cluster does not use the replicated store, so a stopped node leaves nothing to remove")
	}
	if _, found := all[name]; !found {
		return failure.New(failure.InvalidField, "unknown node %q; known nodes: %s", name, strings.Join(slices.Sorted(maps.Keys(all)), ", "))
	}
	err := m.authority.PutReplica(ctx, name, cluster.Replica{})
	if err == nil {
		err = m.authority.PutOrder(ctx, name, cluster.Order{})
	}
	if err != nil {
		return failure.Wrap(err, failure.StoreUnavailable, "Consul did not confirm the removal of node %s; try again: %v", name, err)
	}
	return nil
}

// state returns the replica's own view of its state. r may be nil.
func (r *replica) state() string {
	if r == nil {
		return ""
	}
	switch err := r.failing(); {
	case errors.Is(err, errFilling):
		return replicaFilling
	case err != nil:
		return replicaFailing
	default:
		return replicaCopy
	}
}

func (r *replica) gauges() map[string]func() float64 {
	return map[string]func() float64{
		"quern_store_open": func() float64 {
			if r.failing() != nil {
				return 0
			}
			return 1
		},
		"quern_store_free_bytes":    func() float64 { return r.store.Load().Room() },
		"quern_store_replicas_away": func() float64 { return float64(r.member.replicasAway()) },
	}
}

// register adds the replica's gauges to the node's metrics. replica.closed removes the gauges
// again.
func (r *replica) register() {
	set := r.member.node.cfg.Metrics
	for name, value := range r.gauges() {
		set.UnregisterMetric(name) // an earlier node that used this metrics set may have registered the same gauge
		set.NewGauge(name, value)
	}
}

// replicasAway returns the number of replicas whose nodes are not running.
func (m *member) replicasAway() int {
	v, away := m.seen(), 0
	running := make(map[string]bool)
	for i := range v.Members {
		running[v.Members[i].Name] = running[v.Members[i].Name] || v.Members[i].Passing
	}
	for name := range v.Replicas {
		if !running[name] {
			away++
		}
	}
	return away
}

// behindEntries is the number of committed Raft log entries that a replica may be missing before
// it is reported as behind. The number is not 0 because some entries are always in flight.
const behindEntries = 1000

// describe fills in this replica's state. If this replica is the leader, describe also lists the
// replicas that are behind. r may be nil.
func (r *replica) describe(to *quernv1.ClusterNode) {
	if r == nil {
		return
	}
	to.Replica = r.state()
	s := r.store.Load()
	for _, m := range s.Members() {
		if m.ID == s.Member() && m.Votes && to.GetReplica() == replicaCopy {
			to.Replica = replicaVotes
		}
		if node, _ := r.find(m.ID); node != "" && m.Behind > behindEntries {
			to.ReplicasBehind = append(to.ReplicasBehind, node)
		}
	}
}

// describeReplicas marks the replicas that are behind or down, and adds the nodes that have a
// replica but are not cluster members.
func (m *member) describeReplicas(out *quernv1.ClusterServiceStatusResponse) {
	if m.replica == nil {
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
		case n.GetState() == "unreachable":
			n.Replica = replicaAway
		case (state == replicaCopy || state == replicaVotes) && slices.Contains(behind, n.GetNode()):
			n.Replica = replicaBehind
		}
	}
	all := m.seen().Replicas
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !there[name] {
			out.Nodes = append(out.Nodes, &quernv1.ClusterNode{Node: name, Addr: all[name].Addr, State: "unreachable", Replica: replicaAway})
		}
	}
}
