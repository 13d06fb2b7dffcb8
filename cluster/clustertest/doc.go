// Package clustertest provides the conformance suite for cluster.Authority, and an in-memory Consul that passes the
// suite. Its API can change in any release.
//
// [Run] runs the suite. The suite covers every behavior that Quern relies on, including Consul's
// own, so a failing test means that an assumption of the design no longer holds. [History] makes
// random calls from a seed, so that two servers can be compared.
//
// [FakeConsul] behaves like one Consul server with its agent. It has sessions that end with a
// health check, lock-delays, guarded transactions of limited size, blocking queries, and indexes
// that decrease after a restore. FakeConsul starts no goroutines and gets its time from package
// time, so whole clusters can run on a FakeConsul under testing/synctest. Tests can inject faults
// for all clients or for one [Client]: requests that hang or fail, writes that take effect after a
// timeout, lost replies, and an operator's changes to the data.
package clustertest
