package figures

import (
	"errors"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// meterWith returns a meter with three rounds, whose first turns get the given verdicts.
func meterWith(verdicts ...error) Meter {
	next := func() (err error) {
		if len(verdicts) > 0 {
			err = verdicts[0]
			verdicts = verdicts[1:]
		}
		return err
	}
	return Meter{Rounds: 3, Turn: time.Second, Watch: func() func() error { return next }}
}

// longRequest uses up a load's time in three rounds.
const longRequest = 4 * time.Second

// logging returns a contender that makes one request in a turn, and appends its name to a log. The request has
// as many operations as the log has entries.
func logging(name string, log *string) Contender {
	return Contender{System: name, CPU: CPUOf(), Step: func(int, *rand.Rand) (int, error) {
		*log += name
		time.Sleep(longRequest)
		return len(*log), nil
	}}
}

func TestRoundsAlternateAndRepeatDisturbedTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log string
		c, err := meterWith(errors.New("busy")).Compare(Load{Callers: 1, WarmUp: 1}, logging("a", &log), logging("b", &log))
		if want := "ab" + "aab" + "ba" + "ab"; err != nil || log != want {
			t.Fatalf("the turns were %s with the error %v, want %s", log, err, want)
		}
		want := []Turn{{4, longRequest, 0, 0}, {7, longRequest, 0, 0}, {8, longRequest, 0, 0}}
		if got := c.Series[0].Turns; !slices.Equal(got, want) {
			t.Errorf("the turns %v count, want %v", got, want)
		}
	})
}

func TestSlowAndFastSystemsGetTheSameWarmUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, latency := range []time.Duration{time.Millisecond, time.Minute} {
			var requests atomic.Int64
			c := Contender{CPU: CPUOf(), Step: func(int, *rand.Rand) (int, error) {
				requests.Add(1)
				time.Sleep(latency)
				return 1, nil
			}}
			_, err := Meter{Turn: time.Second}.Compare(Load{Callers: 4, WarmUp: 100}, c)
			if got := requests.Load(); err != nil || got != 100 {
				t.Errorf("with a latency of %v, got %d requests and %v, want 100", latency, got, err)
			}
		}
	})
}

func TestTheBusiestNodeIsTheOneThatWorksMostInTheTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		c := logging("a", new(string))
		c.Nodes = []func() time.Duration{
			func() time.Duration { return time.Hour },
			func() time.Duration { return min(time.Since(began), time.Second) },
			func() time.Duration { return min(time.Since(began), time.Millisecond) },
		}
		if got, err := meterWith().run(Load{Callers: 1}, c); err != nil || got.Busiest != time.Second {
			t.Errorf("got %v and %v, want 1s on the busiest node", got, err)
		}
	})
}

func TestABusyMachineGivesNoFigures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := errors.New("busy")
		m := meterWith(slices.Repeat([]error{busy}, attempts)...)
		if _, err := m.Compare(Load{Callers: 1}, logging("a", new(string))); !errors.Is(err, busy) {
			t.Errorf("got %v, want %v", err, busy)
		}
	})
}

func TestAFailedRequestGivesNoFigures(t *testing.T) {
	broken := errors.New("broken")
	c := Contender{System: "a", CPU: CPUOf(), Step: func(int, *rand.Rand) (int, error) { return 1, broken }}
	if _, err := meterWith().Compare(Load{Callers: 4}, c); !errors.Is(err, broken) {
		t.Errorf("got %v, want %v", err, broken)
	}
}

func TestDeferredWorkCountsAsCPUTimeAndLowersTheRate(t *testing.T) {
	const work = 3 * time.Second
	for _, linger := range []time.Duration{0, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			workBegins := time.Now().Add(longRequest + linger)
			c := logging("a", new(string))
			c.CPU = func() time.Duration { return min(max(time.Since(workBegins), 0), work) }
			got, err := meterWith().run(Load{Callers: 1, Linger: linger}, c)
			if want := (Turn{1, longRequest + work/time.Duration(runtime.NumCPU()), work, 0}); err != nil || got != want {
				t.Errorf("with a linger of %v, got %v and %v, want %v", linger, got, err, want)
			}
		})
	}
}

func TestRoundsAreAddedUntilTheRatiosAreSteady(t *testing.T) {
	// doing returns a contender with one request in a turn. It repeats the given numbers of operations.
	doing := func(operations []int) Contender {
		turns := 0
		return Contender{CPU: CPUOf(), Step: func(int, *rand.Rand) (int, error) {
			time.Sleep(time.Second + time.Millisecond)
			turns++
			return operations[(turns-1)%len(operations)], nil
		}}
	}
	for name, c := range map[string]struct {
		first, second []int
		rounds        int
	}{
		"both are steady":         {[]int{100}, []int{500}, 3},
		"both vary together":      {[]int{100, 50}, []int{500, 250}, 3},
		"one turn is slow":        {[]int{100}, []int{500, 400, 500, 500, 500, 500, 500}, 6},
		"the first keeps varying": {[]int{100, 10}, []int{500}, patience},
	} {
		synctest.Test(t, func(t *testing.T) {
			got, err := meterWith().Compare(Load{Callers: 1}, doing(c.first), doing(c.second))
			if err != nil || len(got.Series[0].Turns) != c.rounds {
				t.Errorf("if %s, got %v and %v, want %d rounds", name, got, err, c.rounds)
			}
		})
	}
}
