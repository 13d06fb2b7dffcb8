//go:build long

package crash

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

func hangerCommand(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), roleEnv+"="+hangerRole, "GOMAXPROCS=1")
	return cmd
}

// serveHangers starts a node with one shard, so that all grains are neighbors.
func serveHangers(t *testing.T, data string) (*nodeproc.Process, nodeproc.Node) {
	t.Helper()
	p := run(t, data, hangerCommand(t, "--data", data, "--shards", "1", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"))
	return p, ready(t, p)
}

// operate runs a command that must succeed, and returns its output.
func operate(t *testing.T, n nodeproc.Node, args ...string) string {
	t.Helper()
	cmd := hangerCommand(t, args...)
	cmd.Env = append(cmd.Env, "QUERN_ADDR="+n.GRPC)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", args, err, out)
	}
	return string(out)
}

// blockedTime calls the hanging method on a key on which it returns, for a while. It returns the total time of the
// calls that took more than a second. The function meanwhile runs before each call.
func blockedTime(t *testing.T, c *client.Client, period time.Duration, meanwhile func()) (blocked time.Duration) {
	t.Helper()
	calls, total := 0, time.Duration(0)
	for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		meanwhile()
		began := time.Now()
		if _, err := charge.Call(t.Context(), c, "neighbor", 1); err != nil {
			t.Fatal(err)
		}
		calls++
		if took := time.Since(began); took > time.Second {
			blocked += took
		} else {
			total += took
		}
	}
	t.Logf("the neighbor was blocked for %v in %v; apart from that, %d calls took %v on average", blocked, period, calls, total/time.Duration(calls))
	return blocked
}

func TestHangingGrainsBlockTheirNeighborsOnce(t *testing.T) {
	t.Parallel()
	data := dataFolder(t)
	p, n := serveHangers(t, data)
	c := dial(t, n.GRPC)
	blockedTime(t, c, 3*time.Second, func() {})
	for i := range 8 {
		if _, err := chargeLater.Call(t.Context(), c, fmt.Sprint("waits", i), 1); err != nil {
			t.Fatal(err)
		}
	}
	var callers sync.WaitGroup
	calls := 0
	blocked := blockedTime(t, c, 30*time.Second, func() { // 5 % of the calls go to further keys that hang
		calls++
		if key := fmt.Sprint("waits-call", calls); calls%20 == 0 {
			callers.Go(func() { chargeBriefly(t, c, key) })
		}
	})
	callers.Wait()
	figure.Within(t, "blocked", blocked, 10*time.Second)
	awaitProblem(t, n, "Hanger/Charge did not return on waits")
	if !regexp.MustCompile(`kind\W+Hanger\W+method\W+Hanger/Charge\W+key\W+waits7`).MatchString(p.Stderr()) {
		t.Error("the log does not name the grain waits7")
	}

	operate(t, n, "grain", "pause")
	id := regexp.MustCompile(`\b0-\w{6,}`).FindString(operate(t, n, "grain", "show", "Hanger", "waits0"))
	operate(t, n, "grain", "drop", "Hanger", "waits0", id)
	operate(t, n, "grain", "resume")

	operate(t, n, "grain", "block", "Hanger/Charge")
	p.Kill() // also waits for the rest of the output
	if !regexp.MustCompile(`audit.*command\W+block\W.*method\W+Charge`).MatchString(p.Stderr()) {
		t.Error("the audit trail lacks the block")
	}
	p, n = serveHangers(t, data)
	c = dial(t, n.GRPC)
	if _, err := charge.Call(t.Context(), c, "waits1", 1); !errors.Is(err, failure.Denied) {
		t.Errorf("a call of the blocked method after a restart: %v", err)
	}
	awaitProblem(t, n, "an operator has blocked Hanger/Charge")
	if shown := operate(t, n, "grain", "show", "Hanger", "waits1"); !strings.Contains(shown, "Hanger/Charge") {
		t.Errorf("the reminder is gone:\n%s", shown)
	}
	stop(t, p)
}

// chargeBriefly calls a grain on which the method hangs.
func chargeBriefly(t *testing.T, c *client.Client, key string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 12*time.Second)
	defer cancel()
	if _, err := charge.Call(ctx, c, key, 1); err == nil {
		t.Errorf("the call of %s has succeeded", key)
	}
}

// TestEndlessLoopRunsOnce checks that the client's retries start no further goroutines that spin.
func TestEndlessLoopRunsOnce(t *testing.T) {
	t.Parallel()
	_, n := serveHangers(t, dataFolder(t))
	c := dial(t, n.GRPC)
	chargeBriefly(t, c, "spins")
	figure.Within(t, "blocked", blockedTime(t, c, 2*time.Second, func() {}), 0)
	awaitProblem(t, n, "abandoned runs: 1, of which 1 are still running and use processors")
}
