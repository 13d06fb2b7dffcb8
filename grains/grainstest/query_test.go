package grainstest_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

type scoreboard struct{ Points int }

var (
	score   = grains.Write[int, struct{}]("Scoreboard", "Score")
	summary = grains.Read[struct{}, string]("Scoreboard", "Summary")
	points  = grains.NewIndex[scoreboard, int]("Scoreboard", "points")
)

func scoreboards(summarize func(*scoreboard, *grains.Query, struct{}) (string, error)) *grains.Kind {
	return grains.New("Scoreboard",
		grains.OnQuery(summary, summarize),
		grains.OnIndex(points, func(s *scoreboard) []int { return []int{s.Points} }),
		grains.OnWrite(score, func(s *scoreboard, _ *grains.Turn, n int) (struct{}, error) {
			s.Points = n
			return struct{}{}, nil
		}))
}

func TestSettleWaitsForQueryMethods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var latest atomic.Value
		w := grainstest.New(t, scoreboards(func(_ *scoreboard, q *grains.Query, _ struct{}) (string, error) {
			sum, err := points.Sum(q, q, "")
			text := fmt.Sprint(sum, q.Watchers())
			latest.Store(text)
			return text, err
		}))
		annWatches, annLeaves := context.WithCancel(grains.WithUser(t.Context(), "ann"))
		for _, ctx := range []context.Context{t.Context(), annWatches} {
			go func() {
				for range summary.Watch(ctx, w, "all", struct{}{}) { //nolint:errcheck // it ends with its context
				}
			}()
		}
		want := func(text string) {
			t.Helper()
			w.Settle()
			if got := latest.Load(); got != text {
				t.Errorf("the latest run got %v, want %s", got, text)
			}
			synctest.Wait() // for the next polls
		}
		synctest.Wait()
		want("0 [ann]")
		_, _ = score.Call(t.Context(), w, "a", 1)
		want("1 [ann]")
		w.CrashAt(1)
		_, _ = score.Call(t.Context(), w, "b", 2)
		want("3 [ann]")
		annLeaves()
		synctest.Wait()
		w.Advance(3 * time.Second)
		want("3 []")
	})
}

func TestMistakesOfQueryMethodsFailTheTest(t *testing.T) {
	r := &recorder{TB: t}
	var w *grainstest.World
	w = grainstest.New(r, scoreboards(func(s *scoreboard, q *grains.Query, _ struct{}) (string, error) {
		s.Points++
		_, err := points.Count(q, w)
		return "", err
	}))
	_, err := summary.Call(t.Context(), w, "all", struct{}{})
	if got := r.took(); err != nil || !strings.Contains(got, "Summary changed") || !strings.Contains(got, "calls the world directly") {
		t.Errorf("got %v, and the failures %q", err, got)
	}
}
