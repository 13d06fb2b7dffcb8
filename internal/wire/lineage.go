package wire

import (
	"bytes"
	"crypto/rand"
)

// A replicated store that is recovered from one replica needs a new ID, so that members of the
// former store cannot join the recovered store. To clients, the recovered store is still the same
// cluster, with the same sessions. The new ID therefore starts with the same prefix as the former
// ID. This prefix is called the lineage. Nodes compare whole IDs, and clients compare only the
// lineage.

// HeaderCluster holds the ID of the cluster to which a client has connected. A node of another lineage rejects
// the client's gRPC call.
const HeaderCluster = "quern-cluster-bin"

// lineageBytes is the length of the lineage prefix of an ID.
const lineageBytes = 8

// SuccessorID returns a new ID for a store that succeeds the store with the given ID.
func SuccessorID(id [16]byte) [16]byte {
	_, _ = rand.Read(id[lineageBytes:]) // never fails
	return id
}

// SameLineage reports whether two IDs have the same lineage, that is, whether they identify the
// same store or stores that were recovered from the same original.
func SameLineage(a, b []byte) bool {
	return len(a) == len(b) && bytes.HasPrefix(a, b[:min(len(b), lineageBytes)])
}
