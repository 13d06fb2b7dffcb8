package grains_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/grains"
)

// TestGrowthFillsCommit checks that a shard keeps serving if the growth of a state that is already
// dirty fills the next commit. Time stands still in the bubble, so no periodic commit comes first.
// If the shard does not start the commit by itself, the shard spins and the test times out.
func TestGrowthFillsCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		type page struct{ Text string }
		resize := grains.Write[int, int]("Page", "Resize")
		r := newRig(t, newStore(), grains.New("Page", grains.OnWrite(resize, func(p *page, _ *grains.Turn, size int) (int, error) {
			before := len(p.Text)
			p.Text = strings.Repeat("x", size)
			return before, nil
		})))
		before := 0
		for i := range 20_000 {
			size := i % 2 * 1000
			if got, err := resize.Call(t.Context(), r, "a", size); got != before || err != nil {
				t.Fatalf("call %d returned %d, %v; want %d", i, got, err, before)
			}
			before = size
		}
	})
}
