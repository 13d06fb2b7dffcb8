//go:build long

package peers

import (
	"fmt"
	"testing"
	"time"
)

// TestCompareRestart makes deposits with idempotency keys until a node has stored two million results, and
// restarts the node. It compares the first minute afterwards with the last ten seconds before.
func TestCompareRestart(t *testing.T) {
	comparison(t)
	results, second := shrunk(t, 2_000_000), time.Duration(shrunk(t, int(time.Second)))
	data := t.TempDir()
	node := startShelves(t, data)
	b := &auditedBank{name: "Quern", bank: grainBank{node.Client}}
	b.open(t, "account-")
	deposits := b.under(bankLoads[0], new([]float64))
	oneSecond := func() float64 {
		rate, err := deposits.Run(t.Context(), second)
		must(t, err)
		return rate
	}

	var before, after []float64
	for stored := 0.0; stored < float64(results) || len(before) < 10; {
		rate := oneSecond()
		before = append(before, rate)
		stored += rate * second.Seconds()
	}
	node.restart(t, data)
	b.bank = grainBank{node.Client}
	for range 60 {
		after = append(after, oneSecond())
	}
	b.audit(t)
	t.Logf("deposits in each second before the restart: %.0f\nand after it: %.0f", before, after)

	var figures table
	warm := mean(before[len(before)-10:])
	for _, first := range []struct {
		name    string
		seconds int
	}{{"first second", 1}, {"first 10 s", 10}, {"first minute", 60}} {
		rate := mean(after[:first.seconds])
		figures.set("deposits after a restart", "", first.name, fmt.Sprintf("**%s**, %s", short(rate/warm), perSecond(rate)))
	}
	figures.publish(t)
}

func mean(figures []float64) float64 {
	var sum float64
	for _, figure := range figures {
		sum += figure
	}
	return sum / float64(len(figures))
}
