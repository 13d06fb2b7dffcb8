//go:build long

package crash

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

func tenantCommand(tb testing.TB, args ...string) *exec.Cmd {
	tb.Helper()
	cmd := exec.CommandContext(tb.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), roleEnv+"="+tenantRole)
	return cmd
}

// serveTenants starts a node with further environment variables.
func serveTenants(tb testing.TB, env ...string) nodeproc.Node {
	tb.Helper()
	data := dataFolder(tb)
	cmd := tenantCommand(tb, "--data", data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	cmd.Env = append(cmd.Env, env...)
	return ready(tb, run(tb, data, cmd))
}

// awaitProblem waits until "top --check" fails with the given text.
func awaitProblem(tb testing.TB, n nodeproc.Node, text string) {
	tb.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(time.Second) {
		top := tenantCommand(tb, "top", "--check")
		top.Env = append(top.Env, "QUERN_ADDR="+n.GRPC)
		out, err := top.CombinedOutput()
		if err != nil && strings.Contains(string(out), text) {
			return
		}
		if time.Now().After(deadline) {
			tb.Fatalf("top --check does not report %q: %v\n%s", text, err, out)
		}
	}
}

func TestInstantTaskPassesThoseThatHang(t *testing.T) {
	n := serveTenants(t, "QUERN_TASK_LIMIT=4096") // the default depends on the machine
	c := dial(t, n.GRPC)
	for i := range 200 {
		if _, err := startHanging.Call(t.Context(), c, fmt.Sprint("tenant", i), 100); err != nil {
			t.Fatal(err)
		}
	}
	var slowest time.Duration
	for i := range 20 {
		key, began := fmt.Sprint("tenant", i), time.Now()
		_, err := startInstant.Call(t.Context(), c, key, 1)
		if err != nil {
			t.Fatal(err)
		}
		poll.Within(t, patience, "the instant task has ended", func() bool {
			results, err := countResults.Call(t.Context(), c, key, struct{}{})
			if err != nil {
				t.Fatal(err)
			}
			return results > 0
		})
		slowest = max(slowest, time.Since(began))
	}
	figure.Within(t, "task", slowest, time.Second)
	awaitProblem(t, n, "Tenant/Hang")
}

// peakMemory returns the most memory that a process has had resident, in MiB.
func peakMemory(t *testing.T, pid int) int {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	_, field, _ := strings.Cut(string(status), "VmHWM:")
	var kib int
	if _, err := fmt.Sscan(field, &kib); err != nil {
		t.Fatal(err)
	}
	return kib >> 10
}

// occupy sends a request on each of many connections, which stay open. It waits until enough responses have
// reported OVERLOADED, and returns their count, which may still grow.
func occupy(t *testing.T, addr string, clients int, enough int32, request string) *atomic.Int32 {
	t.Helper()
	var refused atomic.Int32
	var reading sync.WaitGroup
	t.Cleanup(reading.Wait)
	sent := []byte(request)
	for range clients {
		conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		reading.Go(func() { _, _ = conn.Write(sent) }) // fails if the node refuses the request
		reading.Go(func() {
			for lines := bufio.NewScanner(conn); lines.Scan(); {
				if strings.Contains(lines.Text(), "OVERLOADED") {
					refused.Add(1)
					return
				}
			}
		})
		time.Sleep(200 * time.Microsecond)
	}
	poll.Within(t, patience, "the node has refused enough clients", func() bool { return refused.Load() >= enough })
	return &refused
}

func TestIdleStreamsAndStalledUploadsFitInMemory(t *testing.T) {
	const (
		memory = 256 // MiB, which is twice the limit of the heap
		stream = "GET /Tenant/CountResults?key=k HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n"
		upload = "POST /Tenant/StartInstant?key=k HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 1000000\r\n\r\n"
	)
	n := serveTenants(t, "GOMEMLIMIT=128MiB")
	streams := occupy(t, n.HTTP, 5000, 3000, stream)
	uploads := occupy(t, n.HTTP, 300, 200, upload+strings.Repeat(" ", 999_999))
	awaitProblem(t, n, "streams, requests and unread replies use")
	peak := peakMemory(t, n.PID)
	t.Logf("%d streams and %d uploads were refused, and the peak was %d of %d MiB", streams.Load(), uploads.Load(), peak, memory)
	if peak > memory || streams.Load() > 4500 {
		t.Error("the node has exceeded its memory, or has refused too many streams")
	}
	if _, err := startInstant.Call(t.Context(), dial(t, n.GRPC), "k", 1); err != nil {
		t.Errorf("a call failed: %v", err)
	}
}

// BenchmarkLimits checks the delays that hanging code causes, the number of crashes, and the lag of a continuous backup.
func BenchmarkLimits(b *testing.B) {
	figure.Measure(b, "TestInstantTaskPassesThoseThatHang", "TestHangingGrainsBlockTheirNeighborsOnce", "TestEndlessLoopRunsOnce", "TestLostDisk",
		"TestBadHandlerKillsFewProcesses", "TestRepeatedCommandKillsFewProcesses")
}
