// Package crash tests the quern binary under crashes and other real-world failures. The tests kill
// a node at random moments, fill its disk, and start it with settings and data that it must
// reject. Afterwards the tests check that the guarantees have held.
//
// The clients are processes too: the test binary starts itself again in a role such as adder. The
// tests wait for progress rather than for fixed times. A node is killed after a random number of
// acknowledged operations, or during startup. These tests need the build tag system. With the tag
// long, they kill more often.
//
// Package internal/test/sim injects far more faults into a node, in one process and in simulated time.
package crash
