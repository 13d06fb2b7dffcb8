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

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

func tenantCommand(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), roleEnv+"="+tenantRole)
	return cmd
}

// serveTenants starts a node with further environment variables.
func serveTenants(t *testing.T, env ...string) nodeproc.Node {
	t.Helper()
	data := dataFolder(t)
	cmd := tenantCommand(t, "--data", data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	cmd.Env = append(cmd.Env, env...)
	return ready(t, run(t, data, cmd))
}

// awaitProblem waits until "top --check" fails with the given text.
func awaitProblem(t *testing.T, n nodeproc.Node, text string) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(time.Second) {
		top := tenantCommand(t, "top", "--check")
		top.Env = append(top.Env, "QUERN_ADDR="+n.GRPC)
		out, err := top.CombinedOutput()
		if err != nil && strings.Contains(string(out), text) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("top --check does not report %q: %v\n%s", text, err, out)
		}
	}
}

func TestInstantTaskPassesThoseThatHang(t *testing.T) {
	n := serveTenants(t)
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
		for results := 0; err == nil && results == 0 && time.Since(began) <= time.Second; {
			results, err = countResults.Call(t.Context(), c, key, struct{}{})
		}
		if err != nil {
			t.Fatal(err)
		}
		slowest = max(slowest, time.Since(began))
	}
	t.Logf("the slowest instant task took %v", slowest)
	if slowest > time.Second {
		t.Error("an instant task behind 20,000 that hang took more than 1 s")
	}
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

// occupy sends a request on each of many connections, which stay open. It returns the number of responses
// that have reported OVERLOADED within two seconds.
func occupy(t *testing.T, addr string, clients int, request string) int {
	t.Helper()
	var refused atomic.Int32
	var reading sync.WaitGroup
	sent := []byte(request)
	for range clients {
		conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		if err := conn.SetDeadline(time.Now().Add(2 * time.Second)); err != nil {
			t.Fatal(err)
		}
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
	reading.Wait()
	return int(refused.Load())
}

func TestIdleStreamsAndStalledUploadsFitInMemory(t *testing.T) {
	const (
		memory = 256 // MiB, which is twice the limit of the heap
		stream = "GET /Tenant/CountResults?key=k HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n"
		upload = "POST /Tenant/StartInstant?key=k HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 1000000\r\n\r\n"
	)
	n := serveTenants(t, "GOMEMLIMIT=128MiB")
	streams := occupy(t, n.HTTP, 5000, stream)
	uploads := occupy(t, n.HTTP, 300, upload+strings.Repeat(" ", 999_999))
	peak := peakMemory(t, n.PID)
	t.Logf("%d streams and %d uploads were refused, and the peak was %d of %d MiB", streams, uploads, peak, memory)
	if peak > memory || streams < 3000 || streams > 4500 || uploads < 200 {
		t.Error("the node has exceeded its memory, or has not refused the right number of clients with a reason")
	}
	awaitProblem(t, n, "streams and request bodies use")
	if _, err := startInstant.Call(t.Context(), dial(t, n.GRPC), "k", 1); err != nil {
		t.Errorf("a call failed: %v", err)
	}
}
