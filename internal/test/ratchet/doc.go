// Command ratchet counts the instructions that a node needs for each way to call it, and fails if a count is more
// than 5 % above that of a release. "make ratchet" builds it twice, in the working tree and in the last release, so it
// may use only the API of that release. The baseline is a release because a slow creep passes every comparison with a
// parent commit.
//
// Each build runs as two processes: a strict node with the embedded store under callgrind, and its callers. A node
// samples, times and classifies its calls by the clock, so both run with a stopped clock, on one processor, and
// without the garbage collector. What remains of chance, such as one more commit, only adds instructions. The
// count is therefore that of the cheapest of several rounds.
//
// The counts omit timers, garbage collections, compactions, cache misses, the kernel, and the routing of a cluster.
package main
