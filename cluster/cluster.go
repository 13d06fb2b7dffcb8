package cluster

// State is the state of a node.
type State string

// The states of a node.
const (
	// Joining means that the node cannot own shards yet, or no longer can.
	Joining State = "joining"
	// Ready means that the node owns and serves shards.
	Ready State = "ready"
	// Cordoned means that the node keeps its shards but gets no new ones.
	Cordoned State = "cordoned"
	// Draining means that the node is handing over its shards before it leaves.
	Draining State = "draining"
)
