package figures

import (
	"errors"
	"math/rand/v2"
	"slices"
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
	return Contender{name, CPUOf(), func(int, *rand.Rand) (int, error) {
		*log += name
		time.Sleep(2 * time.Second)
		return len(*log), nil
	}}
}

func TestRoundsAlternateAndRepeatDisturbedTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log string
		c, err := meterWith(errors.New("busy")).Compare(Load{Callers: 1}, logging("a", &log), logging("b", &log))
		if want := "ab" + "aab" + "ba" + "ab"; err != nil || log != want {
			t.Fatalf("the turns were %s with the error %v, want %s", log, err, want)
		}
		want := []Turn{{4, 2 * time.Second, 0}, {7, 2 * time.Second, 0}, {8, 2 * time.Second, 0}}
		if got := c.Series[0].Turns; !slices.Equal(got, want) {
			t.Errorf("the turns %v count, want %v", got, want)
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
	c := Contender{"a", CPUOf(), func(int, *rand.Rand) (int, error) { return 1, broken }}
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
		if want := (Turn{1, 2 * time.Second, busyFor}); err != nil || got != want {
			t.Errorf("got %v and %v, want %v", got, err, want)
		}
	})
}
