// Package peers compares Quern's performance with that of other systems. Its API can change in any release. Each
// system does the same work, in alternating rounds of one run, so that any other load on the machine affects all
// systems alike. The meaningful result is the throughput ratio of two systems within a round, because absolute
// figures vary between machines and over time.
//
// The same bank runs on Quern, PostgreSQL, workerd, Restate and Proto.Actor's cluster. The programs for
// workerd and Restate are in testdata, and "make alternatives" fetches those systems.
//
// The load of package tpcc, and transfers with Zipf's skew, run on Quern and on PostgreSQL. Both run over
// loopback, and with the delays of three zones.
//
// In process, Quern is compared with a map protected by sharded mutexes, which is the upper bound
// for a single node. Quern is also compared with two ways of using Proto.Actor: an actor that
// replies through a Future, and a grain of Proto.Actor's cluster package. User-defined kinds are
// compared with that grain too. Over loopback, Quern under the load of "quern bench run" is compared
// with Redis under the load of redis-benchmark. A replicated cluster is compared with a cluster of
// etcd, and Quern's locks are compared with locks in Redis, etcd and Consul. This package has small
// clients for those systems.
//
// Each comparison logs a table, of which docs/reference/benchmarks.md may show some rows and columns.
// "make bench-peers" writes the log, and a copy of that page with the new figures, to bench/results.
//
// The package needs the build tag long, because the other systems are costly to compile and to run.
package peers
