package cluster

import (
	"cmp"
	"slices"
)

// MaxFounders is the number of replicas that bootstrap a new replicated store.
const MaxFounders = 3

// Replica describes a node's copy of the replicated store.
type Replica struct {
	// ID identifies the data directory that holds the replica. A new directory gets a new ID.
	ID uint64
	// Addr is the HOST:PORT at which other nodes reach the replica.
	Addr string
	// Filled reports whether the replica has ever caught up with all committed data. If Filled is
	// false for every replica, the store's data is lost.
	Filled bool
	// Founder is Record.Founders[0] of the replica's store, or zero if it is unknown. It tells the
	// replicas of a restored store from those of the original.
	Founder uint64
	// Zone names the nodes that may fail together with this one. It is empty if it is unknown.
	Zone string
}

// Candidate is a node that is waiting for other nodes to bootstrap a replicated store together
// with that node.
type Candidate struct {
	Node string
	// ID is the ID that the node's replica will have.
	ID uint64
	// These fields describe the data in the node's data directory, as in Record. They are zero if
	// the directory has no data.
	ClusterID [16]byte
	Shards    uint32
	Restored  int64
}

// AddReplica adds a node's replica to the table, unless r is zero.
func (t *Table) AddReplica(node string, r Replica) {
	if r == (Replica{}) {
		return
	}
	if t.Replicas == nil {
		t.Replicas = make(map[string]Replica)
	}
	t.Replicas[node] = r
}

// SortCandidates sorts the candidates by node name and ID.
func (t *Table) SortCandidates() {
	slices.SortFunc(t.Candidates, func(x, y Candidate) int { return cmp.Or(cmp.Compare(x.Node, y.Node), cmp.Compare(x.ID, y.ID)) })
}
