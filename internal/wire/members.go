package wire

import quernv1 "github.com/quern-io/quern/messages/quern/v1"

// StateUnreachable is the state of a member whose check does not pass.
const StateUnreachable = "unreachable"

// Addresses returns the address of each node in a routing table. Earlier releases also list a node's
// ended processes, in any order; those count only if no process of the node is reachable.
func Addresses(members []*quernv1.ClusterMember) map[string]string {
	addrs := make(map[string]string, len(members))
	for _, m := range members {
		if _, known := addrs[m.GetNode()]; !known || m.GetState() != StateUnreachable {
			addrs[m.GetNode()] = m.GetAddr()
		}
	}
	return addrs
}
