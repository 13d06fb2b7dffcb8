package wire

import quernv1 "github.com/quern-io/quern/messages/quern/v1"

// StateUnreachable is the state of a member whose health check is failing.
const StateUnreachable = "unreachable"

// These are states of a node's replica.
const (
	ReplicaVotes = "votes" // a voter; a majority of voters acknowledges each commit
	ReplicaCopy  = "copy"  // up to date, but not a voter
	ReplicaAway  = "away"  // its node does not respond
)

// Addresses returns the address of each node in a routing table.
func Addresses(members []*quernv1.ClusterMember) map[string]string {
	addrs := make(map[string]string, len(members))
	for _, m := range members {
		addrs[m.GetNode()] = m.GetAddr()
	}
	return addrs
}
