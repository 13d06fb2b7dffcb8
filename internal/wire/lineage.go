package wire

import (
	"bytes"
	"crypto/rand"
)

// A replicated store that is recovered from one replica needs a new id, so that members of the
// former store cannot join it. To clients it is still the same cluster, with the same sessions.
// The new id therefore begins like the former one. Nodes compare whole ids, and clients compare
// only this beginning, the lineage.

// lineageBytes is the length of the lineage in an id.
const lineageBytes = 8

// SuccessorID returns a new id for a store that continues the store with the given id.
func SuccessorID(id [16]byte) [16]byte {
	_, _ = rand.Read(id[lineageBytes:]) // never fails
	return id
}

// SameLineage reports whether two ids belong to one store or to its successors.
func SameLineage(a, b []byte) bool {
	return len(a) == len(b) && bytes.HasPrefix(a, b[:min(len(b), lineageBytes)])
}
