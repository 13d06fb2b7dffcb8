// Package clusterproc runs whole clusters as processes, for tests and benchmarks. The package
// starts the nodes, and connects the nodes to their services through a network that can be
// partitioned. The package also checks the histories that clients record.
//
// # The network
//
// Each node runs on its own side of the network. Processes on the same side, such as the node and
// its clients, can always reach each other. Three links connect a side to the rest of the network:
// one to the other nodes, one to the authority (Consul) and one to the store. Each link can be cut
// and healed separately. A cut is silent, so neither end gets an error.
//
// [Namespaces] implements each side as a network namespace, with a veth pair for each link. The
// program must run as root in its own network namespace, which [Enter] arranges. The namespaces
// are anonymous, so they disappear when the process exits, even if the process is killed.
// [Loopback] needs no privileges, and implements the links as proxies in the calling process.
// [NewRouter] passes each packet between the namespaces through the calling process, which can lose or delay it.
//
// The authority and the store are outside all sides. A cut therefore separates a node from its
// Consul agent, while the agent stays connected to Consul.
//
// # Checking histories
//
// Clients record every operation as an [Op], with timestamps from a clock that all processes on
// the machine share. [Witness.Judge] checks the operations of all clients together. The resulting
// [Verdict] reports writes that were lost or applied twice, epochs in which two nodes replied, and
// epochs that decreased. [LongestPause] measures how long a key was unavailable.
package clusterproc
