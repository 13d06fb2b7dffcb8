package node

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/node/replica"
	"github.com/quern-io/quern/internal/sys/wake"
)

// SetNodeState tells a cluster node to accept shards (ready), to keep its shards but accept no
// more (cordoned), or to hand its shards to other nodes (draining). SetNodeState can also remove a
// stopped node. SetNodeState returns when the node has entered the state, or immediately if the
// node is not running. After a drain or a removal, it also waits until the node's vote has moved, if it can.
func (n *Node) SetNodeState(ctx context.Context, name, state string) error {
	if n.member == nil {
		return failure.New(failure.ConditionFailed, "node %s is standalone: there is no other node to move shards to", n.cfg.Node)
	}
	return n.member.setNodeState(ctx, name, cluster.State(state))
}

func (m *member) setNodeState(ctx context.Context, name string, state cluster.State) error {
	if state == removed {
		return m.remove(ctx, name)
	}
	t, err := m.authority.Table(ctx, cluster.Watch{})
	if err != nil {
		return failure.Wrap(err, failure.StoreUnavailable, "cannot read the state of node %s from Consul; nothing was changed: %v", name, err)
	}
	order, hasOrder := t.Orders[name]
	to, known := m.named(name)
	switch {
	case !known && !hasOrder:
		return failure.New(failure.InvalidField, "unknown node %q; known nodes: %s", name, strings.Join(m.names(), ", "))
	case state == cluster.Ready:
		order = cluster.Order{}
	case state == cluster.Cordoned:
		order.Cordoned = true
	case state != cluster.Draining:
		return failure.New(failure.InvalidField, "invalid node state %q: must be ready, cordoned, draining or removed", state)
	case !to.Passing:
		return failure.New(failure.ConditionFailed, "node %s is not running, so there is nothing to drain", name)
	case !m.othersTake(name):
		return failure.New(failure.ConditionFailed, "no other node can accept shards: start or uncordon one")
	default:
		order.Drains = to.Incarnation
	}
	if err := m.authority.PutOrder(ctx, name, order); err != nil {
		return failure.Wrap(err, failure.StoreUnavailable, "Consul did not confirm the new state of node %s; try again: %v", name, err)
	}
	if err := m.awaitState(ctx, to, name, state); err != nil || state != cluster.Draining || m.replica == nil {
		return err
	}
	id := m.seen().Replicas[name].ID
	return awaitVote(ctx, name, func() bool {
		if !m.replica.VoteShouldMove(id) {
			return true
		}
		reported, err := m.askNode(ctx, name, to.Addr)
		return err == nil && replica.KeepsVote(reported)
	})
}

// votePoll is how often a command checks whether a vote has moved.
const votePoll = 50 * time.Millisecond

// awaitVote waits until done reports that there is no more reason to wait for the vote of the named node.
func awaitVote(ctx context.Context, name string, done func() bool) error {
	for !done() {
		if !wake.After(votePoll, ctx.Done()) {
			return failure.New(failure.DeadlineExceeded, "timed out waiting for the vote of node %s to move; the request remains in effect", name)
		}
	}
	return nil
}

// awaitState waits until the cluster view shows the node in the given state, or until the node is
// not running. A wait for the cordoned state also ends if the node is draining, because cordoning
// does not stop a drain. A wait for the draining state also ends if the node restarts, because a
// drain applies only to the process that was told to drain.
func (m *member) awaitState(ctx context.Context, target cluster.Member, name string, state cluster.State) error {
	for {
		v := m.seen()
		to, _ := m.named(name)
		restarted := state == cluster.Draining && to.Incarnation != target.Incarnation
		if !to.Passing || restarted || to.State == state || (state == cluster.Cordoned && to.State == cluster.Draining) {
			return nil
		}
		select {
		case <-v.Changed():
		case <-ctx.Done():
			return failure.New(failure.DeadlineExceeded, "timed out waiting for node %s to become %s; the request remains in effect", name, state)
		}
	}
}

// named returns the cluster member that represents the current process of the named node.
func (m *member) named(name string) (cluster.Member, bool) {
	for _, p := range m.seen().Nodes() {
		if p.Name == name {
			return p, true
		}
	}
	return cluster.Member{}, false
}

func (m *member) names() []string {
	var names []string
	for _, other := range m.seen().Nodes() {
		names = append(names, other.Name)
	}
	return names
}

// othersTake reports whether any node other than the named one accepts shards.
func (m *member) othersTake(name string) bool {
	return slices.ContainsFunc(m.seen().Members, func(other cluster.Member) bool {
		return other.Name != name && stateOf(&other) == string(cluster.Ready)
	})
}

// removed is the state that an operator requests for a node that is gone permanently, in order to
// drop that node's replica.
const removed cluster.State = "removed"

// remove drops the replica of a node that is not running.
func (m *member) remove(ctx context.Context, name string) error {
	all := m.seen().Replicas
	if m.runs(ctx, name) {
		return failure.New(failure.ConditionFailed, "node %s is running: stop it first", name)
	}
	if m.replica == nil {
		return failure.New(failure.ConditionFailed, "this cluster does not use the replicated store, so a stopped node leaves nothing to remove")
	}
	if len(all) == 0 {
		return failure.New(failure.StoreUnavailable, "Consul lists no replicas, as for a moment after it has lost its data; nothing was changed").After(time.Second)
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
	return awaitVote(ctx, name, func() bool { return !m.replica.VoteShouldMove(all[name].ID) })
}

// runs reports whether Consul lists the named node as running, or the node responds at its replica's address.
func (m *member) runs(ctx context.Context, name string) bool {
	if to, _ := m.named(name); to.Passing {
		return true
	}
	registered, found := m.seen().Replicas[name]
	if !found {
		return false
	}
	_, err := m.askNode(ctx, name, registered.Addr)
	return err == nil
}
