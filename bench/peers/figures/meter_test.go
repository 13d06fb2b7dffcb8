package figures

import (
	"errors"
	"math/rand/v2"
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

// logging returns a contender that makes one request in a turn, and appends its name to a log. The request has
// as many operations as the log has entries.
func logging(name string, log *string) Contender {
	return Contender{System: name, CPU: CPUOf(), Step: func(int, *rand.Rand) (int, error) {
		*log += name
		time.Sleep(2 * time.Second)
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
		want := []Turn{{4, 2 * time.Second, 0, 0}, {7, 2 * time.Second, 0, 0}, {8, 2 * time.Second, 0, 0}}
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
		if got, err := meterWith().Run(1, c); err != nil || got.Busiest != time.Second {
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

func TestDeferredWorkCountsAsCPUTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const busyFor = 2500 * time.Millisecond
		began := time.Now()
		c := logging("a", new(string))
		c.CPU = func() time.Duration { return min(time.Since(began), busyFor) }
		got, err := meterWith().Run(1, c)
		if want := (Turn{1, 2 * time.Second, busyFor, 0}); err != nil || got != want {
			t.Errorf("got %v and %v, want %v", got, err, want)
		}
	})
}
