// Package crash tests the quern binary under crashes and other real-world failures. The tests kill
// a node at random moments, fill its disk, and start it with settings and data that it must
// reject. Afterwards the tests check that the guarantees have held.
//
// The clients are processes too: the test binary starts itself again in a role such as adder. The
// tests wait for progress rather than for fixed times. A node is killed after a random number of
// acknowledged operations, or during startup. These tests need the build tag system. With the tag
// long, they kill more often.
//
// TestStreamFaults and similar tests instead run a node's components and the clients in one
// process. These tests use an in-memory disk, the network from package faultstream and simulated
// time, so they can inject thousands of faults instead of a few. Each run derives from a seed,
// which is logged. Goroutine scheduling is not deterministic, however, so reproducing a failure
// may take several runs. These tests need no tag. The tag long adds seeds, and plants bugs to show
// that the checks can fail.
package crash
