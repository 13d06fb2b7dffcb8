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
	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// BenchmarkTenMillionKeys lists, exports, imports and backs up one million keys, and then ten million.
// The CPU time per key may at most double. The rates are only logged.
func BenchmarkTenMillionKeys(b *testing.B) {
	binary, err := nodeproc.Build(b.Context(), b.TempDir(), false)
	if err != nil {
		b.Fatal(err)
	}
	few, many := keyCosts(b, binary, 1_000_000), keyCosts(b, binary, 10_000_000)
	for work, cost := range many {
		figure.AtMost(b, work+"-cpu-µs/key", cost, 2*few[work])
	}
}

// keyCosts returns the CPU time per key of listing, exporting and importing, in microseconds. It
// includes both the command and the node.
func keyCosts(b *testing.B, binary string, keys int) map[string]float64 {
	b.Helper()
	n := serveNode(b, binary, b.TempDir(), "--backup-dir", b.TempDir(), "--backup-every", "0")
	some := make([]string, 10_000)
	for from := 0; from < keys; from += len(some) {
		for i := range some {
			some[i] = fmt.Sprintf("page:%08d", from+i)
		}
		if _, err := handles.AddMany(b.Context(), n, some, nil); err != nil {
			b.Fatal(err)
		}
	}
	command := func(args ...string) (cost float64) {
		var stderr strings.Builder
		cmd := exec.CommandContext(b.Context(), binary, append(args, "--addr", n.GRPC)...)
		cmd.Stderr = &stderr
		began, before := time.Now(), cpu(b, n.Client)
		if err := cmd.Run(); err != nil {
			b.Fatalf("%s: %v: %s", args, err, &stderr)
		}
		took := time.Since(began).Seconds()
		b.Logf("%d keys: %s takes %.1f s, %.0f keys a second", keys, args, took, float64(keys)/took)
		own := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
		return (cpu(b, n.Client) - before + own.Seconds()) / float64(keys) * 1e6
	}
	for range 3 { // the later backups are incremental
		command("backup")
	}
	file, costs := filepath.Join(b.TempDir(), "keys"), map[string]float64{}
	usual := slowestBeside(b, n, func() { <-time.After(2 * time.Second) })
	listing := slowestBeside(b, n, func() { costs["list"] = command("counter", "list") })
	b.Logf("%d keys: p99 of adds is %v, beside the list %v", keys, usual, listing)
	costs["export"] = command("export", file)
	n.Kill()
	n = serveNode(b, binary, b.TempDir())
	defer n.Kill()
	costs["import"] = command("import", file)
	if last, err := n.Counter(some[len(some)-1]).Get(b.Context()); last != 1 || err != nil {
		b.Errorf("the last key is %d, %v", last, err)
	}
	return costs
}

// slowestBeside makes one add per millisecond while the given function runs, and returns the p99
// latency of those adds.
func slowestBeside(b *testing.B, n *served, do func()) time.Duration {
	b.Helper()
	ctx, stop := context.WithCancel(b.Context())
	var adding sync.WaitGroup
	var took []time.Duration
	adding.Go(func() {
		tick := time.NewTicker(time.Millisecond)
		defer tick.Stop()
		for ; ctx.Err() == nil; <-tick.C {
			began := time.Now()
			if _, err := n.Counter("other").Add(ctx, 1); err != nil && ctx.Err() == nil {
				b.Error(err)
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
