//go:build long

package crash

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const smallDiskMiB = 128

// smallDisks is a node or a cluster in which each node has a small disk of its own.
type smallDisks struct {
	t     *testing.T
	args  [][]string
	disks []string
	nodes []*nodeproc.Process
	addrs []string
	keys  int // the number of keys under "bulk/" that have been tried
}

func startOnSmallDisks(t *testing.T, n int) *smallDisks {
	t.Helper()
	s := &smallDisks{t: t, nodes: make([]*nodeproc.Process, n)}
	var cluster []string
	if n > 1 {
		cluster = []string{"--consul", testservice.Consul(t, consulproc.Options{}).Addr(), "--cluster", "c"}
	}
	for i := range n {
		s.disks = append(s.disks, mountDisk(t, smallDiskMiB))
		s.addrs = append(s.addrs, addr(t))
		args := []string{"--data", s.data(i), "--listen", s.addrs[i], "--http", "127.0.0.1:0", "--shards", "8", "--node", fmt.Sprint("n", i)}
		s.args = append(s.args, append(args, cluster...))
		s.start(i)
	}
	t.Cleanup(s.describeFailure)
	s.awaitWrites()
	return s
}

// describeFailure logs what takes the space of each disk, if the test has failed.
func (s *smallDisks) describeFailure() {
	if !s.t.Failed() {
		return
	}
	for i, disk := range s.disks {
		usage, _ := exec.Command("du", "-ak", disk).CombinedOutput()
		s.t.Logf("n%d has %.1f MiB free, and these KiB in use:\n%s", i, s.freeMiB(i), usage)
	}
}

func (s *smallDisks) data(i int) string { return filepath.Join(s.disks[i], "data") }

func (s *smallDisks) filler(i int) string { return filepath.Join(s.disks[i], "filler") }

func (s *smallDisks) start(i int) { s.nodes[i] = run(s.t, s.data(i), tenantCommand(s.t, s.args[i]...)) }

func (s *smallDisks) freeMiB(i int) float64 {
	var usage syscall.Statfs_t
	if err := syscall.Statfs(s.disks[i], &usage); err != nil {
		s.t.Fatal(err)
	}
	return float64(usage.Bavail) * float64(usage.Bsize) / (1 << 20)
}

// command runs a command of the operator once.
func (s *smallDisks) command(args ...string) (string, error) {
	cmd := tenantCommand(s.t, args...)
	cmd.Env = append(cmd.Env, "QUERN_ADDR="+s.addrs[0])
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (s *smallDisks) must(args ...string) {
	s.t.Helper()
	if out, err := s.command(args...); err != nil {
		s.t.Fatalf("%v: %v, with %.1f MiB free\n%s", args, err, s.freeMiB(0), out)
	}
}

// checkRunning ends the test with the whole log of a node that has exited.
func (s *smallDisks) checkRunning() {
	s.t.Helper()
	for i, node := range s.nodes {
		select {
		case <-node.Exited():
			s.t.Fatalf("node n%d has exited, with %.1f MiB free:\n%s", i, s.freeMiB(i), node.Stderr())
		default:
		}
	}
}

// await repeats a command until its output is as wanted. All nodes must keep running.
func (s *smallDisks) await(wanted func(out string, err error) bool, args ...string) {
	s.t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(time.Second) {
		s.checkRunning()
		out, err := s.command(args...)
		if wanted(out, err) {
			return
		}
		if time.Now().After(deadline) {
			s.t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
}

func succeeds(_ string, err error) bool { return err == nil }

func (s *smallDisks) awaitWrites() {
	s.t.Helper()
	s.await(succeeds, "map", "put", "kept", "yes")
	s.awaitNodes()
}

// awaitNodes waits until all nodes are in the cluster, and all shards have owners.
func (s *smallDisks) awaitNodes() {
	s.t.Helper()
	s.await(func(out string, err error) bool {
		return err == nil && strings.Count(out, " ready ") == len(s.nodes) && strings.Contains(out, "8 of 8")
	}, "cluster", "status")
}

// put writes values that cannot be compressed, until it has written the given amount or the disk is full. It
// reports whether the disk is full.
func (s *smallDisks) put(mib int) (full bool) {
	s.t.Helper()
	c := dialWith(s.t, s.addrs[0], client.Options{Unary: true}) // without retries
	value := make([]byte, 64<<10)
	for range 16 * mib {
		_, _ = rand.Read(value)
		s.keys++
		ctx, cancel := context.WithTimeout(s.t.Context(), patience)
		_, err := c.Map(fmt.Sprint("bulk/", s.keys)).Put(ctx, value, handles.PutOptions{})
		cancel()
		if err != nil && strings.Contains(err.Error(), "disk is full") {
			return true
		}
		if err != nil {
			s.t.Logf("a put failed: %v", err) // a shard may be moving
			time.Sleep(100 * time.Millisecond)
		}
	}
	return false
}

// fullOrNearly allows for the space that a checkpoint gives back after the last write.
var fullOrNearly = regexp.MustCompile(`the disk is full|after another \d+ MB`)

// recover restarts all nodes on their full disks, and frees the disks with Quern's commands.
func (s *smallDisks) recover() {
	t := s.t
	t.Helper()
	s.await(func(out string, err error) bool {
		return err != nil && fullOrNearly.MatchString(out) && strings.Contains(out, "quern store compact")
	}, "top", "--check")
	before := s.freeMiB(0)
	for i, node := range s.nodes {
		node.Kill()
		s.start(i)
	}
	s.await(func(out string, err error) bool { return err == nil && strings.Contains(out, "yes") }, "map", "get", "kept")
	s.awaitNodes()
	s.must("map", "clear", "bulk/")
	s.must("store", "compact", "--grace", "0s")
	t.Logf("%d values; free before: %.1f MiB, after: %.1f MiB", s.keys, before, s.freeMiB(0))
	s.awaitWrites()
}

// freeFullDisks fills the disks twice: first with Quern's data, and then to the last byte with another file.
func freeFullDisks(t *testing.T, nodes int) {
	t.Helper()
	s := startOnSmallDisks(t, nodes)
	for range 5 { // checkpoints and compactions give some of the space back
		if !s.put(2 * smallDiskMiB) {
			t.Fatal("the disk takes more than its size")
		}
		time.Sleep(time.Second)
	}
	s.recover()
	if s.put(smallDiskMiB / 4) {
		t.Fatal("the space has not come back")
	}
	s.put(smallDiskMiB / 4) // a compaction of that much may fill the disk for a moment
	if nodes > 1 {
		// A replica can give up its log for room. If only some had one, the others would be full on their own, which is
		// the case of TestOneFullDiskOfThreeIsNamed.
		s.must("store", "compact", "--grace", "0s")
		s.awaitWrites()
	}
	for i := range s.disks {
		fill(t, s.filler(i))
	}
	s.recover()
}

func TestFullDiskIsFreed(t *testing.T) {
	t.Parallel()
	withDisks(t, func(t *testing.T) {
		t.Helper()
		freeFullDisks(t, 1)
	})
}

func TestFullDisksOfAClusterAreFreed(t *testing.T) {
	t.Parallel()
	withDisks(t, func(t *testing.T) {
		t.Helper()
		freeFullDisks(t, 3)
	})
}

// TestOneFullDiskOfThreeIsNamed also tries both remedies that top gives.
func TestOneFullDiskOfThreeIsNamed(t *testing.T) {
	t.Parallel()
	withDisks(t, func(t *testing.T) {
		t.Helper()
		s := startOnSmallDisks(t, 3)
		const sick = 2
		stall := func() {
			s.await(func(out string, err error) bool {
				fill(t, s.filler(sick)) // in each round, because a checkpoint can give space back
				s.await(succeeds, "map", "put", "bulk/0", "more")
				return err != nil && strings.Contains(out, "the disk is full: the node has stopped") && !strings.Contains(out, "not responding")
			}, "top", "--check")
		}
		s.put(32)
		stall()
		if err := os.Remove(s.filler(sick)); err != nil {
			t.Fatal(err)
		}
		s.awaitWrites()

		stall()
		s.await(succeeds, "map", "clear", "bulk/")
		s.nodes[sick].Kill()
		if err := os.RemoveAll(s.data(sick)); err != nil {
			t.Fatal(err)
		}
		s.start(sick)
		s.awaitWrites()
		poll.Within(t, patience, "room on the disk", func() bool { return s.freeMiB(sick) > smallDiskMiB/8 })
	})
}
