//go:build long

package peers

import (
	"context"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// This file defines the kinds that the benchmarks of collections use.

const valueBytes = 100

var filler = strings.Repeat("x", valueBytes)

// A shelf is the state of a grain that keeps everything in its collections.
type shelf struct{}

type rank struct {
	Points int64
	Player string
}

// A span selects N entries, starting at the key in its From field.
type span struct{ From, N int }

type item struct {
	Key   int
	Value string
}

var (
	feedEntries  = grains.NewFeed[string]("Shelf", "feed").Public()
	tableEntries = grains.NewTable[int, string]("Shelf", "table")
	totals       = grains.NewTable[string, int64]("Shelf", "totals")
	ranking      = grains.NewTable[rank, struct{}]("Shelf", "ranking")

	appendEntry = grains.Write[string, uint64]("Shelf", "Append")
	putEntry    = grains.Write[item, int]("Shelf", "Put")
	getEntry    = grains.Read[int, string]("Shelf", "Get")
	scanEntries = grains.Read[span, int]("Shelf", "Scan")
	addPoint    = grains.Write[string, int64]("Shelf", "AddPoint")

	fillFeed   = grains.Write[span, int]("Shelf", "FillFeed")
	fillTable  = grains.Write[span, int]("Shelf", "FillTable")
	fillScores = grains.Write[span, int]("Shelf", "FillScores")
)

func player(i int) string { return "player:" + strconv.Itoa(i) }

// score adds a point to a player's total. That takes one get, one delete and two puts.
func score(t *grains.Turn, name string) int64 {
	points, ranked := totals.Get(t, name)
	if ranked {
		ranking.Delete(t, rank{points, name})
	}
	totals.Put(t, name, points+1)
	ranking.Put(t, rank{points + 1, name}, struct{}{})
	return points + 1
}

// filling returns a handler that calls the given function for each key of a span.
func filling(add func(t *grains.Turn, key int)) func(*shelf, *grains.Turn, span) (int, error) {
	return func(_ *shelf, t *grains.Turn, s span) (int, error) {
		for i := range s.N {
			add(t, s.From+i)
		}
		return s.N, nil
	}
}

func shelfKind() *grains.Kind {
	return grains.New("Shelf",
		grains.OnWrite(appendEntry, func(_ *shelf, t *grains.Turn, value string) (uint64, error) {
			return feedEntries.Append(t, value), nil
		}),
		grains.OnWrite(putEntry, func(_ *shelf, t *grains.Turn, in item) (int, error) {
			tableEntries.Put(t, in.Key, in.Value)
			return tableEntries.Len(t), nil
		}),
		grains.OnRead(getEntry, func(_ *shelf, v *grains.View, key int) (string, error) {
			value, _ := tableEntries.Get(v, key)
			return value, nil
		}),
		grains.OnRead(scanEntries, func(_ *shelf, v *grains.View, s span) (n int, err error) {
			for range tableEntries.From(v, s.From) {
				n++
				if n == s.N {
					break
				}
			}
			return n, nil
		}),
		grains.OnWrite(addPoint, func(_ *shelf, t *grains.Turn, name string) (int64, error) { return score(t, name), nil }),
		grains.OnWrite(fillFeed, filling(func(t *grains.Turn, _ int) { feedEntries.Append(t, filler) })),
		grains.OnWrite(fillTable, filling(func(t *grains.Turn, key int) { tableEntries.Put(t, key, filler) })),
		grains.OnWrite(fillScores, filling(func(t *grains.Turn, key int) { score(t, player(key)) })),
	).Keeps(feedEntries, tableEntries, totals, ranking)
}

// fillWith adds n entries to a grain with one of the filling methods.
func fillWith(t *testing.T, to handles.Invoker, method grains.WriteMethod[span, int], key string, n int) {
	t.Helper()
	const perTurn = 2000
	for from := 0; from < n; from += perTurn {
		if _, err := method.Call(t.Context(), to, key, span{from, min(perTurn, n-from)}); err != nil {
			t.Fatalf("filling %s from entry %d: %v", key, from, err)
		}
	}
}

// calling returns a closed loop in which each caller repeats a call.
func calling(callers int, call func(context.Context, *rand.Rand) error) func(context.Context, time.Duration) (float64, error) {
	return func(ctx context.Context, d time.Duration) (float64, error) {
		return loop(callers, d, func(chance *rand.Rand, _ int) func() (int, error) {
			return func() (int, error) { return 1, call(ctx, chance) }
		})
	}
}
