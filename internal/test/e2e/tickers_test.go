//go:build system || long

package e2e

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

// The kind Ticker keeps a feed in which each entry's value is its sequence number.
var (
	tickerFeed = grains.NewFeed[uint64]("Ticker", "ticks").Public()
	tickerTick = grains.Write[struct{}, uint64]("Ticker", "Tick")
	tickerLast = grains.Read[struct{}, uint64]("Ticker", "Last")
)

// openTickers opens a node that serves the kind Ticker.
func openTickers(t *testing.T, cfg quern.Config) *quern.Node {
	t.Helper()
	cfg.Kinds = []*grains.Kind{grains.New("Ticker",
		grains.OnWrite(tickerTick, func(_ *struct{}, t *grains.Turn, _ struct{}) (uint64, error) {
			return tickerFeed.Append(t, tickerFeed.Last(t)+1), nil
		}),
		grains.OnRead(tickerLast, func(_ *struct{}, t *grains.View, _ struct{}) (uint64, error) { return tickerFeed.Last(t), nil }),
	).Keeps(tickerFeed)}
	n, err := quern.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close(context.WithoutCancel(t.Context())) })
	return n
}

// awaitFollowers waits until the given number of polls is waiting on a node.
func awaitFollowers(t *testing.T, n *quern.Node, want int) {
	t.Helper()
	for end := time.Now().Add(time.Minute); metric(t, n.Metrics(), "quern_shard_followers") != want; time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the node has %d followers, want %d", metric(t, n.Metrics(), "quern_shard_followers"), want)
		}
	}
}

// metric returns the value of a metric in set.
func metric(t *testing.T, set *metrics.Set, name string) int {
	t.Helper()
	var b bytes.Buffer
	set.WritePrometheus(&b)
	value := 0
	for line := range strings.SplitSeq(b.String(), "\n") {
		if rest, ok := strings.CutPrefix(line, name+" "); ok {
			if _, err := fmt.Sscan(rest, &value); err != nil {
				t.Fatal(err)
			}
		}
	}
	return value
}
