//go:build long

package long

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// TestTenMillionKeys lists, exports, imports and backs up one million keys, and then ten million.
// The CPU time per key may at most double. The rates are only logged.
func TestTenMillionKeys(t *testing.T) {
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	few, many := keyCosts(t, binary, 1_000_000), keyCosts(t, binary, 10_000_000)
	for work, cost := range many {
		t.Logf("%s: %.1f µs of CPU time per key of a million, %.1f µs of ten", work, few[work], cost)
		if cost > 2*few[work] {
			t.Errorf("%s takes longer for each key where there are more", work)
		}
	}
}

// keyCosts returns the CPU time per key of listing, exporting and importing, in microseconds. It
// includes both the command and the node.
func keyCosts(t *testing.T, binary string, keys int) map[string]float64 {
	t.Helper()
	n := serveNode(t, binary, t.TempDir(), "--backup-dir", t.TempDir())
	some := make([]string, 10_000)
	for from := 0; from < keys; from += len(some) {
		for i := range some {
			some[i] = fmt.Sprintf("page:%08d", from+i)
		}
		if _, err := handles.AddMany(t.Context(), n, some, nil); err != nil {
			t.Fatal(err)
		}
	}
	command := func(args ...string) (cost float64) {
		var stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), binary, append(args, "--addr", n.GRPC)...)
		cmd.Stderr = &stderr
		began, before := time.Now(), cpu(t, n.Client)
		if err := cmd.Run(); err != nil {
			t.Fatalf("%s: %v: %s", args, err, &stderr)
		}
		took := time.Since(began).Seconds()
		t.Logf("%d keys: %s takes %.1f s, %.0f keys a second", keys, args, took, float64(keys)/took)
		own := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
		return (cpu(t, n.Client) - before + own.Seconds()) / float64(keys) * 1e6
	}
	for range 3 { // the later backups are incremental
		command("backup")
	}
	file, costs := filepath.Join(t.TempDir(), "keys"), map[string]float64{}
	usual := slowestBeside(t, n, func() { <-time.After(2 * time.Second) })
	listing := slowestBeside(t, n, func() { costs["list"] = command("counter", "list") })
	t.Logf("%d keys: p99 of adds is %v, beside the list %v", keys, usual, listing)
	costs["export"] = command("export", file)
	n.Kill()
	n = serveNode(t, binary, t.TempDir())
	defer n.Kill()
	costs["import"] = command("import", file)
	if last, err := n.Counter(some[len(some)-1]).Get(t.Context()); last != 1 || err != nil {
		t.Errorf("the last key is %d, %v", last, err)
	}
	return costs
}

// slowestBeside makes one add per millisecond while the given function runs, and returns the p99
// latency of those adds.
func slowestBeside(t *testing.T, n *served, do func()) time.Duration {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	var adding sync.WaitGroup
	var took []time.Duration
	adding.Go(func() {
		tick := time.NewTicker(time.Millisecond)
		defer tick.Stop()
		for ; ctx.Err() == nil; <-tick.C {
			began := time.Now()
			if _, err := n.Counter("other").Add(ctx, 1); err != nil && ctx.Err() == nil {
				t.Error(err)
			}
			took = append(took, time.Since(began))
		}
	})
	do()
	stop()
	adding.Wait()
	slices.Sort(took)
	return took[len(took)*99/100]
}
