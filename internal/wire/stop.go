package wire

import (
	"fmt"
	"strings"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// JudgeStops sets the verdict of each node in a cluster's status. A node may be stopped if it neither has nor accepts
// shards, if all nodes reach Consul, and if the store keeps its majority without the node and without the others that are out
// of service. So all nodes that may be stopped may also be stopped together. A single node gets no verdict.
func JudgeStops(status *quernv1.ClusterServiceStatusResponse) {
	if status.GetCluster() == "" {
		return
	}
	var all census
	for _, n := range status.GetNodes() {
		if n.GetVoter() {
			all.voters = append(all.voters, n)
		}
		if n.GetState() == stateReady {
			all.ready++
		}
		if n.GetLacksConsul() {
			all.lackConsul = append(all.lackConsul, n.GetNode())
		}
	}
	for _, n := range status.GetNodes() {
		n.Stop = all.judge(n)
	}
}

// In the first two of these states, a node accepts shards, now or soon.
const (
	stateReady    = "ready"
	stateJoining  = "joining"
	stateDraining = "draining"
	stateCordoned = "cordoned"
)

// census is what the verdicts need to know about the whole cluster.
type census struct {
	voters     []*quernv1.ClusterNode
	ready      int // the number of nodes that accept shards
	lackConsul []string
}

// judge names the gravest obstacle.
func (c *census) judge(n *quernv1.ClusterNode) *quernv1.StopVerdict {
	if n.GetVoter() {
		if v := c.judgeVote(n); v != nil {
			return v
		}
	}
	state := n.GetState()
	othersAccept := c.ready > 1 || (c.ready == 1 && state != stateReady)
	switch {
	case n.GetShards() > 0 && state == StateUnreachable:
		return &quernv1.StopVerdict{Reason: "it is not responding, and its shards have not been taken over yet", Temporary: true}
	case len(c.lackConsul) > 0:
		reason := "Consul does not respond to " + c.lackConsul[0]
		if len(c.lackConsul) > 1 {
			reason = fmt.Sprintf("Consul does not respond to %d nodes", len(c.lackConsul))
		}
		return &quernv1.StopVerdict{Reason: reason + ", so no shard can move, and a stopped node cannot rejoin", Temporary: true}
	case n.GetShards() > 0 && !othersAccept:
		return &quernv1.StopVerdict{Reason: "no other node accepts its shards"}
	case n.GetShards() > 0 && state == stateDraining:
		return &quernv1.StopVerdict{Reason: "it is still handing over its shards", Temporary: true}
	case n.GetShards() > 0:
		return &quernv1.StopVerdict{Reason: "it has shards, so drain it first"}
	case state == stateReady || state == stateJoining:
		return &quernv1.StopVerdict{Reason: "it can get shards at any time, so drain it first"}
	case n.GetHandingOverVote():
		return &quernv1.StopVerdict{Reason: "it is still handing over its vote", Temporary: true}
	case n.GetVoter():
		return &quernv1.StopVerdict{Safe: true, Reason: "it has no shards, and the other voters are a majority as long as they keep running"}
	default:
		return &quernv1.StopVerdict{Safe: true, Reason: "it has no shards and no vote"}
	}
}

// isOutOfService reports whether an operator has prepared a node for its stop.
func isOutOfService(n *quernv1.ClusterNode) bool {
	return n.GetState() == stateDraining || (n.GetState() == stateCordoned && n.GetShards() == 0)
}

// judgeVote returns nil if the other voters can commit without n. If n is out of service, the others that are do not count.
func (c *census) judgeVote(n *quernv1.ClusterNode) *quernv1.StopVerdict {
	var working, running int
	var troubles []string
	risk := "would"
	for _, other := range c.voters {
		switch name, replica := other.GetNode(), other.GetReplica(); {
		case other == n:
		case other.GetState() == StateUnreachable:
			troubles = append(troubles, name+" is down")
		case isOutOfService(n) && isOutOfService(other):
			troubles = append(troubles, name+" is out of service too (put one of the two back in service)")
			risk = "could"
			if other.GetHandingOverVote() {
				running++
			}
		case replica == ReplicaVotes || replica == ReplicaCopy: // a copy counts while a vote moves to it
			working++
			running++
		case replica == "":
			troubles = append(troubles, name+" is not responding")
			running++
		default:
			troubles = append(troubles, fmt.Sprintf("the replica of %s is %s", name, replica))
			running++
		}
	}
	majority := len(c.voters)/2 + 1
	if working >= majority {
		return nil
	}
	reason := fmt.Sprintf("the cluster %s stop, because the store needs %d of its %d voters", risk, majority, len(c.voters))
	if len(c.voters) == 1 {
		reason = "the cluster would stop, because it is the store's only voter"
	}
	if len(troubles) > 0 {
		reason += ", and " + strings.Join(troubles, ", and ")
	}
	return &quernv1.StopVerdict{Reason: reason, Temporary: running >= majority || n.GetHandingOverVote()}
}
