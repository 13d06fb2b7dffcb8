//go:build long

package long

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// TestTenMillionKeys lists, exports, imports and backs up one million keys, and then ten million.
// The cost per key must be about the same at both sizes.
func TestTenMillionKeys(t *testing.T) {
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	few, many := keyRates(t, binary, 1_000_000), keyRates(t, binary, 10_000_000)
	for work, rate := range many {
		if t.Logf("%s: %.0f keys a second of a million, %.0f of ten", work, few[work], rate); rate < few[work]/2 {
			t.Errorf("%s takes longer for each key where there are more", work)
		}
	}
}

// keyRates measures the keys per second of listing, exporting and importing.
func keyRates(t *testing.T, binary string, keys int) map[string]float64 {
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
	command := func(args ...string) (seconds float64) {
		began := time.Now()
		if out, err := exec.CommandContext(t.Context(), binary, append(args, "--addr", n.GRPC)...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", args, err, out)
		}
		return time.Since(began).Seconds()
	}
	t.Logf("%d keys: a backup takes %.1f s, the next ones %.1f and %.1f s", keys, command("backup"), command("backup"), command("backup"))
	file, rates := filepath.Join(t.TempDir(), "keys"), map[string]float64{}
	usual := slowestBeside(t, n, func() { <-time.After(2 * time.Second) })
	listing := slowestBeside(t, n, func() {
		began := time.Now()
		list := exec.CommandContext(t.Context(), binary, "counter", "list", "--addr", n.GRPC)
		if err := list.Run(); err != nil {
			t.Fatal(err)
		}
		rates["list"] = float64(keys) / time.Since(began).Seconds()
	})
	t.Logf("%d keys: p99 of adds is %v, beside the list %v", keys, usual, listing)
	rates["export"] = float64(keys) / command("export", file)
	n.Kill()
	n = serveNode(t, binary, t.TempDir())
	defer n.Kill()
	rates["import"] = float64(keys) / command("import", file)
	if last, err := n.Counter(some[len(some)-1]).Get(t.Context()); last != 1 || err != nil {
		t.Errorf("the last key is %d, %v", last, err)
	}
	return rates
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
