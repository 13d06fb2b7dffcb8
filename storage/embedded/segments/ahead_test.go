package segments

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/bubble"
)

const latency = 40 * time.Millisecond

// distant is a place in which each request for an object takes that time, as does each page of a listing.
type distant struct{ Place }

func (d distant) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	time.Sleep(latency)
	return d.Place.Get(ctx, key)
}

func (d distant) Walk(ctx context.Context, dir, after string, yield func(string) bool) error {
	keys := 0
	return d.Place.Walk(ctx, dir, after, func(key string) bool {
		if keys%1000 == 0 {
			time.Sleep(latency)
		}
		keys++
		return yield(key)
	})
}

// TestHourOfSegments reads the log of a busy hour from a distant bucket.
func TestHourOfSegments(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		const count = 3600
		began := time.Now()
		for i := range uint64(count) {
			w.forge(i+1, began, began)
		}
		log, err := List(t.Context(), distant{w.dir}, Point{})
		if err != nil {
			t.Fatal(err)
		}
		var commits, shown int64
		log.Progress = func(done, total int64) { shown = 100 * done / total }
		_, err = log.Follow(t.Context(), Stop{Chain: firstChain(testSource)}, End(), func(Commit) error {
			commits++
			return nil
		})
		t.Log("took", time.Since(began))
		if err != nil || commits != count || shown != 100 || time.Since(began) > 5*time.Second {
			t.Errorf("%d commits and %d%% after %v, %v", commits, shown, time.Since(began), err)
		}
	})
}

func TestSkim(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		n := w.start(true)
		want := w.work(40 * time.Second)
		n.stop()
		all := w.segments()
		skim := func(end uint64, wanted func(Segment) bool) (keys []string, _ error) {
			_, err := Skim(t.Context(), distant{w.dir}, w.backup(0).Point, end, wanted, func(c Commit) error {
				for b := range c.Batches {
					keys = append(keys, string(b.Records[0].Key))
				}
				return nil
			})
			return keys, err
		}
		every := func(Segment) bool { return true }
		began := time.Now()
		if got, err := skim(math.MaxUint64, every); !slices.Equal(got, want) || err != nil || time.Since(began) > 3*latency {
			t.Errorf("got %d of %d commits, %v, after %v", len(got), len(want), err, time.Since(began))
		}
		if got, err := skim(all[20].Last-1, func(s Segment) bool { return s.Last >= all[20].Last }); !slices.Equal(got, want[38:40]) || err != nil {
			t.Errorf("one segment has %v, %v; want %v", got, err, want[38:40])
		}

		if err := w.dir.Delete(t.Context(), all[30].key()); err != nil {
			t.Fatal(err)
		}
		if got, err := skim(all[29].Last, every); len(got) != 58 || err != nil {
			t.Errorf("before a missing segment, got %d commits, %v", len(got), err)
		}
		_, err := skim(math.MaxUint64, func(Segment) bool { return false })
		if broken, ok := errors.AsType[*Break](err); !ok || broken.End != all[30].Last {
			t.Errorf("across a missing segment, got %v", err)
		}
	})
}
