package controller

import (
	"slices"

	"github.com/quern-io/quern/cluster"
)

// supersede decides which of each node's listed processes is the current one. For this node, the
// current process is the running process. For another node, the current process is the latest
// process whose health check is passing or, if no check is passing, simply the latest process.
// supersede returns a copy of the list in which each node's current process comes after the node's
// other processes, and those other processes are marked as not passing.
//
// The authority's health status is not enough to find the current process. A process that has
// exited is listed as passing until its check expires, and is listed as passing again after a
// snapshot is restored.
func supersede(list []cluster.Member, self cluster.Member) []cluster.Member {
	out := make([]cluster.Member, 0, len(list)+1)
	for len(list) > 0 {
		n, current := 0, list[0]
		for ; n < len(list) && list[n].Name == current.Name; n++ {
			if list[n].Passing || !current.Passing {
				current = list[n]
			}
		}
		if current.Name == self.Name {
			current = self
			if at := slices.IndexFunc(list[:n], func(m cluster.Member) bool { return m.Incarnation == self.Incarnation }); at >= 0 {
				current = list[at]
			}
		}
		for _, m := range list[:n] {
			if m.Incarnation != current.Incarnation {
				m.Passing = false
				out = append(out, m)
			}
		}
		out, list = append(out, current), list[n:]
	}
	return out
}

// replaced reports whether a process has no session and a later process of its node is listed. Such
// a process does not stand for its node even if its health check is passing, because a restored
// snapshot would otherwise hide the failure of the later process. Only the leader reads the sessions,
// so the result is false on other nodes.
func (c *core) replaced(m *cluster.Member) bool {
	_, sessionless := c.placement.sessionless[m.Incarnation]
	latest, listed := c.latest[m.Name]
	return sessionless && listed && latest.Incarnation != m.Incarnation
}

// currentProcesses returns the current process of each node in a list that supersede has ordered.
func currentProcesses(list []cluster.Member) []cluster.Member {
	nodes := make([]cluster.Member, 0, len(list))
	positions := make(map[string]int, len(list))
	for _, m := range list {
		if at, known := positions[m.Name]; known {
			nodes[at] = m
		} else {
			positions[m.Name], nodes = len(nodes), append(nodes, m)
		}
	}
	return nodes
}
