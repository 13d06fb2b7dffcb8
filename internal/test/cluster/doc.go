// Package cluster tests whole clusters of processes, with a real Consul, a real PostgreSQL, and
// clients next to every node. The tests inject faults and check the operations that the clients
// observed. Package clusterproc provides the network and the checks.
//
// Each event logs one line, which shows how many writes were lost or applied twice, and the
// longest time for which a key was unavailable (the key's pause). With the build tag long, which
// "make test-long" sets, the tests have the machine to themselves. Faults then last as long as
// docs/guarantees.md specifies, and a pause that exceeds the limit in that document fails the
// test. Without the tag, other tests run at the same time, so pauses are only logged.
//
// If the user has the necessary privileges, as root does, the tests run in network namespaces.
// Otherwise the network links go through proxies. The output shows whether namespaces or proxies
// were used.
package cluster
