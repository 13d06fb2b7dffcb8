// Package peers compares Quern's performance with that of other systems. Its API can change in any release.
//
// "make figures" runs TestFigures, which measures everything that docs/reference/benchmarks.md describes. Each of
// its parts starts some systems, gives them the same loads, and checks their results. Package figures times
// the rounds and writes the pages. The test binary is also the program of each server that is written in Go, except for
// those in testdata. The other files of this package are small clients for Redis, etcd and Consul.
//
// The comments of these functions have the details of the loads: openBanks and measureCapacity in bankloads_test.go,
// measureCalls in calls_test.go, measureMessages in savina_test.go, measurePages in pages_test.go, and measureYCSB in
// ycsb_test.go. Package tpcc lists its departures from TPC-C.
//
// The package needs the build tag long, and its tests need Linux.
package peers
