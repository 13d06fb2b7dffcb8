// Package cluster tests whole clusters of processes, with a real Consul, a real PostgreSQL, and
// clients next to every node. The tests inject faults and check the operations that the clients
// observed. Package clusterproc provides the network and the checks.
//
// Each event logs one line, which shows how many writes were lost or applied twice, and the
// longest time for which a key was unavailable (the key's pause).
//
// The build tag system selects TestKilledNode, and the tag long selects the other tests. The tests only
// log their pauses, and those that mostly wait run side by side. BenchmarkLimits runs them alone under
// a higher load, and fails if a pause exceeds the limit in docs/reference/guarantees.md.
// Tests of the memory store are not parallel, because its nodes stop serving if Consul is starved.
//
// If the user has the necessary privileges, as root does, the tests run in network namespaces.
// Otherwise the network links go through proxies. The output shows whether namespaces or proxies
// were used.
package cluster
