package wire

import quernv1 "github.com/quern-io/quern/messages/quern/v1"

// StateUnreachable is the state of a member whose health check is failing.
const StateUnreachable = "unreachable"

// ReplicaAway is the state of a replica whose node does not respond.
const ReplicaAway = "away"

// Addresses returns the address of each node in a routing table.
func Addresses(members []*quernv1.ClusterMember) map[string]string {
	addrs := make(map[string]string, len(members))
	for _, m := range members {
		addrs[m.GetNode()] = m.GetAddr()
	}
	return addrs
}
