package controller

import (
	"slices"

	"github.com/quern-io/quern/cluster"
)

// This file decides how the store affects the placement; see "Placement" in doc.go.

// layout holds the results of Config.Servers and Config.StoreLeader. No event announces their changes.
type layout struct {
	servers []int
	leader  string
}

func (l layout) equal(other layout) bool {
	return l.leader == other.leader && slices.Equal(l.servers, other.servers)
}

// hasLayout reports whether the placement can depend on the store's layout.
func (ctl *Controller) hasLayout() bool { return ctl.cfg.Servers != nil || ctl.cfg.Member.OnLeader }

func (ctl *Controller) layout() (l layout) {
	if ctl.cfg.Servers != nil {
		l.servers = ctl.cfg.Servers()
	}
	if ctl.cfg.Member.OnLeader && ctl.cfg.StoreLeader != nil {
		l.leader = ctl.cfg.StoreLeader()
	}
	return l
}

// keepsTogether reports whether all running nodes want the shards on one node.
func (c *core) keepsTogether() bool {
	return c.ctl.cfg.Member.OnLeader && len(dissenters(c.members.List)) == 0
}

// Dissenters returns the running nodes that keep the shards spread, although this node wants them on one node.
func (v *View) Dissenters() []string {
	if !v.Self.OnLeader {
		return nil
	}
	return dissenters(v.Members)
}

// dissenters expects a list that supersede has marked.
func dissenters(members []cluster.Member) (names []string) {
	for _, m := range members {
		if m.Passing && !m.OnLeader {
			names = append(names, m.Name)
		}
	}
	return names
}

// Yields reports whether this node should pass the leadership of the store to a ready node. It should if it
// has stepped aside, or if the shards would follow the leadership but cannot come to this node or stay there.
func (v *View) Yields() bool {
	switch {
	case v.Aside:
		return true
	case !v.Self.OnLeader || v.Self.State == cluster.Ready:
		return false
	case v.Self.State == cluster.Cordoned:
		return !v.ownsAny()
	default:
		return true
	}
}

// ownsAny reports whether this node owns a shard.
func (v *View) ownsAny() bool {
	return slices.ContainsFunc(v.Shards, func(r Route) bool { return r.Member == v.Self.Incarnation })
}
