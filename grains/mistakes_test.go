package grains_test

import (
	"cmp"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

var (
	jotFast  = grains.Write[int, int]("Pad", "Fast")
	jotSlow  = grains.Write[int, int]("Pad", "Slow")
	jotLines = grains.Write[[]int, int]("Pad", "Lines")
	padErase = grains.NewTask[int, int]("Pad", "Erase")
	padTimes = grains.NewTable[time.Time, int]("Pad", "times")
	padFeed  = grains.NewFeed[int]("Pad", "feed")
	padBrief = padFeed.KeepFor(time.Hour)
)

// pads returns a kind whose methods jotFast and jotSlow call a function.
func pads(do func(grains.AnyTurn)) *grains.Kind {
	return grains.New("Pad",
		grains.OnWrite(jotFast, func(_ *[]int, t *grains.Turn, _ int) (int, error) { do(t); return 0, nil }),
		grains.OnWrite(jotSlow, func(_ *[]int, t *grains.SlowTurn, _ int) (int, error) { do(t); return 0, nil }),
		grains.OnWrite(jotLines, func(s *[]int, _ *grains.Turn, lines []int) (int, error) {
			*s = append(*s, lines...)
			return 0, nil
		}),
		grains.OnTask(padErase, func(*grains.TaskTurn, int) (int, error) { return 0, nil },
			func(*[]int, *grains.Turn, grains.Result[int, int]) error { return nil }),
	).Keeps(padTimes, padFeed)
}

func TestMistakesFailTheTurn(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		want string // empty if the function is innocent
		do   func(grains.AnyTurn)
	}{
		{"ends with t.Now()", func(t grains.AnyTurn) { padTimes.Put(t, t.Now().UTC(), 1) }},
		{"after t.Delete()", func(t grains.AnyTurn) { t.Delete(); padTimes.Put(t, time.Time{}, 1) }},
		{"Pad/Erase never runs", func(t grains.AnyTurn) { padErase.Start(t, 0); t.Delete() }},
		{"one collection for each period", func(t grains.AnyTurn) { padBrief.Append(t, 1) }},
		{"ignores IdempotencyKey", func(t grains.AnyTurn) { jotLines.IdempotencyKey("id").Send(t, "b", nil) }},
		{"two options Named", func(t grains.AnyTurn) { jotLines.Send(t, "b", nil, grains.Named("a"), grains.Named("b")) }},
		{"Pad/Erase never runs", func(t grains.AnyTurn) { t.Cancel("a"); padErase.Start(t, 0, grains.Named("a")); t.Delete() }},
		{"", func(t grains.AnyTurn) { padErase.Start(t, 0, grains.Named("a")); t.Cancel("a"); t.Delete() }},
		{"", func(t grains.AnyTurn) {
			padTimes.Put(t, t.Now().Add(-time.Hour), 1)
			n, _ := padTimes.Get(t, t.Now())
			padTimes.Put(t, t.Now(), n+1)
			padFeed.Append(t, 1)
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			for _, to := range []handles.Invoker{grainstest.New(t, pads(tt.do)), newRigWith(t, actors.Config{Store: newStore()}, pads(tt.do))} {
				for i, m := range []grains.WriteMethod[int, int]{jotFast, jotFast, jotSlow} {
					_, err := m.Call(t.Context(), to, "a", 0)
					if tt.want != "" && i > 0 {
						wantFailure(t, err, failure.HandlerFailed, tt.want)
					} else if tt.want == "" && err != nil {
						t.Error(err)
					}
				}
			}
		})
	}
}

func TestAWorldTellsATruncatedTimeFromNow(t *testing.T) {
	t.Parallel()
	for _, m := range []grains.WriteMethod[int, int]{jotFast, jotSlow} {
		for _, unit := range []time.Duration{0, 2 * time.Millisecond, time.Second} {
			synctest.Test(t, func(t *testing.T) { // which begins at midnight
				var seq uint64
				w := grainstest.New(t, pads(func(t grains.AnyTurn) {
					padTimes.Put(t, t.Now().Truncate(unit), 1)
					seq = padFeed.Append(t, 1)
				}))
				if _, err := m.Call(t.Context(), w, "a", 0); err != nil {
					t.Fatal(err)
				}
				_, err := m.Call(t.Context(), w, "a", 0)
				if unit == 0 {
					wantFailure(t, err, failure.HandlerFailed, "ends with t.Now()")
				} else if seq != 2 || err != nil {
					t.Errorf("%v: got entry %d, %v", unit, seq, err)
				}
			})
		}
	}
}

func TestAWorldJudgesTheTimeOfEachPut(t *testing.T) {
	t.Parallel()
	var given time.Time
	w := grainstest.New(t, pads(func(t grains.AnyTurn) { padTimes.Put(t, cmp.Or(given, t.Now()), 1) }))
	for _, given = range []time.Time{w.Now(), w.Now(), w.Now().Add(-time.Hour)} {
		if _, err := jotFast.Call(t.Context(), w, "a", 0); err != nil {
			t.Error(err)
		}
	}
	given = time.Time{}
	_, err := jotFast.Call(t.Context(), w, "a", 0)
	wantFailure(t, err, failure.HandlerFailed, "ends with t.Now()")
}

func TestATurnHasOneTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var passed atomic.Int64
		var previous time.Time
		clock := func() time.Time { return time.Now().Add(time.Duration(passed.Load())) }
		r := newRigWith(t, actors.Config{Store: newStore(), Now: clock}, pads(func(turn grains.AnyTurn) {
			first := turn.Now()
			passed.Add(int64(time.Millisecond))
			_, slow := turn.(*grains.SlowTurn)
			if !first.After(previous) || !first.Equal(turn.Due()) || turn.Now().After(first) != slow {
				t.Errorf("%T: after %v, got %v and %v, due at %v", turn, previous, first, turn.Now(), turn.Due())
			}
			previous = first
		}))
		for _, m := range []grains.WriteMethod[int, int]{jotFast, jotFast, jotSlow} {
			if _, err := m.Call(t.Context(), r, "a", 0); err != nil {
				t.Error(err)
			}
		}
	})
}
