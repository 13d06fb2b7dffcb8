package locals

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func newTestSet(counts *Counts) *Set {
	return NewSet(func() int64 { return time.Now().UnixMilli() }, slog.New(slog.DiscardHandler), counts)
}

// TestValuesAreClosedOnceAndNeverInUse uses local values from concurrent runs. Meanwhile, the
// values' grains are evicted, deleted, reset or left idle.
func TestValuesAreClosedOnceAndNeverInUse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		type resource struct{ users, closes atomic.Int32 }
		var attempts, open atomic.Int64
		d := &Definition{
			Open: func(context.Context, string) (any, error) {
				n := attempts.Add(1)
				time.Sleep(time.Duration(n%4) * time.Millisecond)
				if n%5 == 0 {
					return nil, errors.New("refused")
				}
				open.Add(1)
				return new(resource), nil
			},
			Close: func(content any) {
				r, _ := content.(*resource)
				if closes := r.closes.Add(1); closes > 1 || r.users.Load() > 0 {
					t.Errorf("a value with %d users was closed, for a total of %d times", r.users.Load(), closes)
				}
				time.Sleep(time.Millisecond)
				open.Add(-1)
			},
		}
		var counts Counts
		s := newTestSet(&counts)
		run := func(random *rand.Rand, g Grain) {
			var u Use
			s.Begin(&u, g)
			defer u.End()
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+random.IntN(8))*time.Millisecond)
			defer cancel()
			for range 2 {
				content, err := u.Get(ctx, d, 2*time.Millisecond)
				if err != nil {
					continue
				}
				r, _ := content.(*resource)
				r.users.Add(1)
				time.Sleep(time.Duration(random.IntN(3)) * time.Millisecond)
				if r.closes.Load() > 0 {
					t.Error("a run is using a closed value")
				}
				r.users.Add(-1)
				if random.IntN(8) == 0 {
					u.Discard(d)
				}
			}
		}
		var workers sync.WaitGroup
		for seed := range uint64(8) {
			workers.Go(func() {
				random := rand.New(rand.NewPCG(seed, 0))
				for range 500 {
					g := Grain{Key: string(rune('a' + random.IntN(5)))}
					switch random.IntN(20) {
					case 0:
						s.Reset()
					case 1:
						s.Delete(g)
					case 2:
						s.Evict(g)
					case 3:
						s.Touch(g)
					default:
						s.CloseIdle()
						run(random, g)
					}
				}
			})
		}
		workers.Wait()
		time.Sleep(time.Second)
		s.CloseIdle()
		if err := s.AwaitCloses(t.Context()); err != nil || !s.Empty() || open.Load() != 0 {
			t.Errorf("%d values are open after all grains were idle; error: %v", open.Load(), err)
		}
		if opened, closed := counts.Opened.Load(), counts.Closed.Load(); opened != closed || opened < 100 {
			t.Errorf("counted %d opens and %d closes, want equal numbers of at least 100", opened, closed)
		}
	})
}

// A refused commit evicts a grain even if one of its tasks is running.
func TestValueOfEvictedGrainIsSharedUntilItsLastUserLeaves(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var counts Counts
		s, g := newTestSet(&counts), Grain{Key: "a"}
		d := &Definition{Open: func(context.Context, string) (any, error) { return 0, nil }, Close: func(any) {}}
		var uses [2]Use
		for i := range uses {
			s.Begin(&uses[i], g)
			if _, err := uses[i].Get(t.Context(), d, time.Hour); err != nil {
				t.Fatal(err)
			}
			s.Evict(g)
		}
		for i := range uses {
			uses[i].End()
			synctest.Wait()
			if counts.Opened.Load() != 1 || counts.Closed.Load() != uint64(i) {
				t.Errorf("after %d of 2 runs have ended: %d opens and %d closes", i+1, counts.Opened.Load(), counts.Closed.Load())
			}
		}
	})
}

func TestRunFromBeforeAResetGetsNoValue(t *testing.T) {
	t.Parallel()
	s := newTestSet(new(Counts))
	var u Use
	s.Begin(&u, Grain{Key: "a"})
	s.Reset()
	if _, err := u.Get(t.Context(), new(Definition), 0); !errors.Is(err, errEnded) || !s.Empty() {
		t.Errorf("got the error %v, want %v and an empty set", err, errEnded)
	}
}
