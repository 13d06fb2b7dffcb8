//go:build long

package web

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/figure"
)

// TestBatchesRelieveTheClient compares the CPU time of Node.js for the durable writes of 64 callers, with and
// without batches.
func TestBatchesRelieveTheClient(t *testing.T) {
	node, err := quern.Open(t.Context(), quern.Config{DataDir: t.TempDir(), HTTP: "127.0.0.1:0", Kinds: []*grains.Kind{boards()}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(context.WithoutCancel(t.Context()))
	js := withModule(t)
	js.Run(t, "callers.js", "http://"+node.HTTPAddr(), "times.json")
	text, err := os.ReadFile(filepath.Join(js.Dir, "times.json"))
	if err != nil {
		t.Fatal(err)
	}
	var pairs []struct{ Alone, Batched float64 }
	if err := json.Unmarshal(text, &pairs); err != nil {
		t.Fatal(err)
	}
	var ratios []float64
	for _, p := range pairs {
		t.Logf("a call takes %.0f µs alone, and %.0f µs in a batch", p.Alone, p.Batched)
		ratios = append(ratios, p.Batched/p.Alone)
	}
	slices.Sort(ratios)
	figure.AtMost(t, "batched/alone", ratios[len(ratios)/2], 0.15)
}

// BenchmarkLimits checks the CPU time of batched calls, and how far a live tab falls behind.
func BenchmarkLimits(b *testing.B) {
	figure.Measure(b, "TestBatchesRelieveTheClient", "TestNoTabIsBehindWhileLive")
}
