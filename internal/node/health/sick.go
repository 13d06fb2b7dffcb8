package health

import (
	"errors"
	"slices"
	"strings"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/observe/problem"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/replicated"
)

// CanTakeShards reports whether a node has reported its activity, and has none of the problems for which
// another node would give up its shards.
func CanTakeShards(node *quernv1.NodeActivity) bool {
	unfit := []string{problem.NodeSick.Alert.Name, problem.StoreAway.Alert.Name, problem.ConsulAway.Alert.Name, problem.ClockOff.Alert.Name}
	return node != nil && !slices.ContainsFunc(node.GetFindings(), func(f *quernv1.Finding) bool {
		return slices.Contains(unfit, f.GetAlert())
	})
}

// namedLinks is the most links that a node names.
const namedLinks = 3

// findSickness reports bad links, a wrong clock, and why the node should leave its shards to other nodes.
func (f *Facts) findSickness(found *findings) {
	v := f.View
	if v == nil {
		return
	}
	if len(f.BadLinks) > 0 && !errors.Is(v.Sick, controller.ErrBadLink) {
		found.add(problem.LinkBad, "%s", firstOf(f.BadLinks, namedLinks))
	}
	if v.Skewed {
		effect := "keeps its shards but acquires no new ones"
		if v.Self.State == cluster.Joining {
			effect = "leaves its shards to the other nodes"
		}
		found.add(problem.ClockOff, "the clock is off by %.0f s: the node %s", v.Skew.Seconds(), effect)
	}
	// The causes that are left out have findings of their own.
	if v.Sick == nil || v.Skewed || v.Err != nil || f.Store.Stalled || (f.Store.Away && !v.Aside) {
		return
	}
	cause := problem.NodeSick
	switch {
	case errors.Is(v.Sick, replicated.ErrSlowDisk):
		cause = problem.DiskSlow
	case errors.Is(v.Sick, ErrSlowNode):
		cause = problem.NodeSlow
	case errors.Is(v.Sick, controller.ErrBadLink):
		cause = problem.NodeCutOff
	case errors.Is(v.Sick, cluster.ErrDenied):
		cause = problem.NodeDenied
	}
	if v.Aside {
		one := found.add(cause, "the node has left its shards to the other nodes: %v", v.Sick)
		one.Remedy += " The node then returns by itself; after a relapse, that can take 4 minutes."
		return
	}
	one := found.add(cause, "the node is sick: %v", v.Sick)
	one.Remedy += " It gives up its shards as soon as a healthy node can take them."
	one.Urgent = true
}

// outageRemedy replaces the advice to change a handler, while handlers cannot reach some grains.
const outageRemedy = "First repair the node or the link that another problem names, because it can cause this one."

// excuseHandlers keeps the findings of a cluster from blaming handlers for the effects of a bad node or link.
func excuseHandlers(found []*quernv1.Finding) {
	is := func(conditions ...*problem.Condition) func(*quernv1.Finding) bool {
		return func(f *quernv1.Finding) bool { // several conditions share an alert, or have none
			return slices.ContainsFunc(conditions, func(c *problem.Condition) bool { return strings.HasPrefix(f.GetRemedy(), c.Remedy) })
		}
	}
	isCause := is(problem.LinkBad, problem.NodeCutOff, problem.PeerUnreachable, problem.NodeSlow, problem.NodeDown, problem.StoreAway, problem.PostgresAway)
	if !slices.ContainsFunc(found, isCause) {
		return
	}
	isEffect := is(problem.MethodFails, problem.MessagesFail, problem.GrainBacklog)
	for _, f := range found {
		if isEffect(f) {
			f.Remedy = outageRemedy
		}
	}
}
