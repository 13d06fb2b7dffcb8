//go:build long

package e2e

import (
	"errors"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/figure"
)

// TestARushCostsLittleMore commits 3,000 transactions on three of 20 grains, first 16 at a time and then all at once.
func TestARushCostsLittleMore(t *testing.T) {
	t.Run("one node", func(t *testing.T) {
		n, _ := openArenas(t, quern.Config{DataDir: t.TempDir()})
		compareRush(t, 3, n)
	})
	t.Run("one node, two grains each", func(t *testing.T) {
		n, _ := openArenas(t, quern.Config{DataDir: t.TempDir()})
		compareRush(t, 2, n)
	})
	t.Run("three nodes", func(t *testing.T) {
		w := newTrio(t)
		w.adjust = func(cfg *quern.Config) {
			cfg.Kinds = arenas()
			cfg.Listen = "127.0.0.1:0"
			cfg.Logger = nil
		}
		w.open("a", "b", "c")
		compareRush(t, 3, w.nodes["a"], w.nodes["b"], w.nodes["c"])
	})
}

func compareRush(t *testing.T, parties int, nodes ...*quern.Node) {
	t.Helper()
	const transactions, keys = 3000, 20
	// On a busy machine, a transaction can run out of time before it gets its grains. It gets a few tries,
	// and more until the rush has lasted three times as long as the calm run. A rush that collapses takes longer.
	const tries = 3
	var retryUntil time.Time
	var retries atomic.Int64
	commit := func(i int) error {
		at := rand.Perm(keys)[:parties]
		for try := 1; ; try++ {
			txn := handles.NewTxn(nodes[i%len(nodes)], strconv.Itoa(at[0])).IdempotencyKey(randomID())
			for _, key := range at {
				arenaPay.In(txn, strconv.Itoa(key), 1)
			}
			err := txn.Commit(t.Context())
			if !errors.Is(err, failure.Overloaded) || (try >= tries && time.Now().After(retryUntil)) {
				return err
			}
			retries.Add(1)
		}
	}
	measure := func(atOnce int) time.Duration {
		began := time.Now()
		cpu := cpuPerCall(t, transactions, atOnce, commit)
		t.Logf("%d at a time: %v of CPU time each, %v in all", atOnce, cpu, time.Since(began))
		return cpu
	}
	began := time.Now()
	calm := measure(16)
	retryUntil = time.Now().Add(3 * time.Since(began))
	rush := measure(transactions)
	figure.AtMost(t, "rush/calm", float64(rush)/float64(calm), 3)
	figure.AtMost(t, "retries", float64(retries.Load()), 0)
	if rush > 6*calm { // a busy machine changes CPU times by much less than this margin
		t.Errorf("a transaction takes %v of CPU time in a rush, and otherwise %v", rush, calm)
	}
	total := int64(0)
	for key := range keys {
		cents, err := arenaPay.Call(t.Context(), nodes[0], strconv.Itoa(key), 0)
		if err != nil {
			t.Fatal(err)
		}
		total += cents
	}
	if want := int64(2 * transactions * parties); total != want {
		t.Errorf("the grains have %d cents, want %d", total, want)
	}
}

// BenchmarkLimits checks the CPU time of a rush.
func BenchmarkLimits(b *testing.B) {
	figure.Measure(b, "TestARushCostsLittleMore")
}
