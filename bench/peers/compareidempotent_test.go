//go:build long

package peers

import (
	"context"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
)

// TestCompareIdempotent compares adds to one counter with and without idempotency keys, over
// loopback on the embedded store. The counter that gets the idempotency keys already has a million
// stored results. Each of the two loads has its own node, so that neither pays directly for the
// other's compactions.
func TestCompareIdempotent(t *testing.T) {
	const results = 1_000_000
	rounds, d := comparison(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	keyed := connect(t, addrOf(t, serve(t, self, t.TempDir())), client.Options{}).Counter("hot")
	plain := connect(t, addrOf(t, serve(t, self, t.TempDir())), client.Options{})
	addKeyed := func(ctx context.Context, d time.Duration) (float64, error) {
		return loop(overLoopback, d, func(chance *rand.Rand, _ int) func() (int, error) {
			return func() (int, error) {
				// Like UUIDs, these keys are long and random, so they put the same load on the
				// store.
				id := strconv.FormatUint(chance.Uint64(), 16) + "-id-" + strconv.FormatUint(chance.Uint64(), 16)
				_, err := keyed.IdempotencyKey(id).Add(ctx, 1)
				return 1, err
			}
		})
	}
	for kept := int64(0); kept < results; {
		if _, err := addKeyed(t.Context(), time.Second); err != nil {
			t.Fatal(err)
		}
		if kept, err = keyed.Get(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	result, err := Compare(t.Context(), rounds, d,
		Contender{"adds with idempotency keys", addKeyed},
		Contender{"adds without keys", func(ctx context.Context, d time.Duration) (float64, error) {
			return Load(overLoopback, []string{"hot"}, d, adder(ctx, plain))
		}})
	report(t, result, err)
	var figures table
	figures.compare("one counter, past a million idempotency keys", ratioColumn, result, 0, 1)
	figures.publish(t)
}
