package grainstest_test

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

type (
	euroPurse struct{ Euros int }
	centPurse struct{ Cents int }
)

var fillPurse = grains.Write[int, int]("Purse", "Fill")

func euroPurses(more ...grains.Part[euroPurse]) *grains.Kind {
	return grains.New("Purse", append(more, grains.OnWrite(fillPurse, func(p *euroPurse, _ *grains.Turn, euros int) (int, error) {
		p.Euros += euros
		return p.Euros, nil
	}))...)
}

func centPurses(more ...grains.Part[centPurse]) *grains.Kind {
	return grains.New("Purse", append(more, grains.OnWrite(fillPurse, func(p *centPurse, _ *grains.Turn, euros int) (int, error) {
		p.Cents += 100 * euros
		return p.Cents, nil
	}))...)
}

func eurosToCents(old *euroPurse, p *centPurse) error {
	p.Cents = 100 * old.Euros
	return nil
}

func deploy(t *testing.T, w *grainstest.World, kinds ...*grains.Kind) {
	t.Helper()
	if err := w.Deploy(kinds...); err != nil {
		t.Fatal(err)
	}
}

func wantFill(t *testing.T, w *grainstest.World, key string, euros, want int) {
	t.Helper()
	if got, err := fillPurse.Call(t.Context(), w, key, euros); got != want || err != nil {
		t.Errorf("%s has %d, %v; want %d", key, got, err, want)
	}
}

func TestDeploy(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, euroPurses())
	view := w.As(grains.Caller{User: "ann"})
	wantFill(t, w, "a", 1, 1)
	wantFill(t, w, "b", 2, 2)
	if err := w.Deploy(euroPurses(), euroPurses()); err == nil {
		t.Error("an invalid program was deployed")
	}
	wantFill(t, w, "a", 1, 2)

	deploy(t, w, centPurses(grains.Upgrade(1, eurosToCents)))
	wantFill(t, view, "a", 1, 300)
	w.CrashAt(1)
	if _, err := fillPurse.Call(t.Context(), w, "a", 1); !errors.Is(err, failure.OutcomeUnknown) {
		t.Errorf("a crash after the deployment: %v", err)
	}

	deploy(t, w, euroPurses())
	wantFill(t, w, "b", 1, 3)
	if _, err := fillPurse.Call(t.Context(), w, "a", 1); !errors.Is(err, failure.StateTooNew) {
		t.Errorf("an upgraded grain after the rollback: %v", err)
	}
}

// TestDeployKeepsWork checks that a reminder keeps its time, and that the new version takes over a
// task that is running.
func TestDeployKeepsWork(t *testing.T) {
	t.Parallel()
	begin, earn := grains.Write[int, int]("Purse", "Begin"), grains.NewTask[int, int]("Purse", "Earn")
	release := func(run func(*grains.TaskTurn, int) (int, error)) *grains.Kind {
		return euroPurses(
			grains.OnWrite(begin, func(_ *euroPurse, t *grains.Turn, _ int) (int, error) {
				fillPurse.Send(t, "a", 1, grains.After(time.Hour))
				earn.Start(t, 10)
				return 0, nil
			}),
			grains.OnTask(earn, run, func(p *euroPurse, _ *grains.Turn, r grains.Result[int, int]) error {
				p.Euros += r.Reply
				return nil
			}))
	}
	running := make(chan struct{})
	w := grainstest.New(t, release(func(t *grains.TaskTurn, _ int) (int, error) {
		close(running)
		<-t.Done()
		return 0, t.Err()
	}))
	w.Advance(24 * time.Hour)
	if _, err := begin.Call(t.Context(), w, "a", 0); err != nil {
		t.Fatal(err)
	}
	<-running
	deploy(t, w, release(func(_ *grains.TaskTurn, n int) (int, error) { return n, nil }))
	w.Advance(59 * time.Minute)
	wantFill(t, w, "a", 0, 10)
	w.Advance(time.Minute)
	wantFill(t, w, "a", 0, 11)
}
