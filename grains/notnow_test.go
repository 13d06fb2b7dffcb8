package grains_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

const tooSoon = failure.Refusal("TOO_SOON")

// A pacer lets one name pass in each hour, and "exempt" at any time. Its other methods ask the pacer "hourly" in different ways.
type pacer struct {
	Next  time.Time
	Notes []string
}

var (
	pacerPass  = grains.Write[string, struct{}]("Pacer", "Pass")
	pacerSend  = grains.Write[[]string, struct{}]("Pacer", "Send")
	pacerSlow  = grains.Write[string, struct{}]("Pacer", "Slow")
	pacerStart = grains.Write[string, struct{}]("Pacer", "Start")
	pacerNotes = grains.Read[struct{}, []string]("Pacer", "Notes")
	pacerTask  = grains.NewTask[string, struct{}]("Pacer", "Task")
)

// newPacers returns a world in which the name "first" has just passed.
func newPacers(t *testing.T) *grainstest.World {
	t.Helper()
	type none = struct{}
	w := grainstest.New(t, grains.New("Pacer",
		grains.OnWrite(pacerPass, func(p *pacer, t *grains.Turn, name string) (none, error) {
			if wait := p.Next.Sub(t.Now()); wait > 0 && name != "exempt" {
				return none{}, fmt.Errorf("pacing: %w", tooSoon.Refuse("").After(wait))
			}
			p.Next, p.Notes = t.Now().Add(time.Hour), append(p.Notes, name)
			return none{}, nil
		}),
		grains.OnWrite(pacerSend, func(_ *pacer, t *grains.Turn, names []string) (none, error) {
			for _, name := range names {
				pacerPass.Send(t, "hourly", name)
			}
			return none{}, nil
		}),
		grains.OnWrite(pacerSlow, func(_ *pacer, t *grains.SlowTurn, name string) (none, error) {
			return pacerPass.Call(t, t, "hourly", name)
		}),
		grains.OnWrite(pacerStart, func(_ *pacer, t *grains.Turn, name string) (none, error) {
			pacerTask.Start(t, name, grains.Attempts(1))
			return none{}, nil
		}),
		grains.OnTask(pacerTask,
			func(t *grains.TaskTurn, name string) (none, error) {
				_, err := pacerPass.Call(t, t, "hourly", name)
				if err != nil && name == "wrapped" {
					err = fmt.Errorf("asking the pacer: %w", err)
				}
				return none{}, err
			},
			func(_ *pacer, _ *grains.Turn, r grains.Result[string, none]) error { return r.Err }),
		grains.OnRead(pacerNotes, func(p *pacer, _ *grains.View, _ none) ([]string, error) { return p.Notes, nil })))
	if _, err := pacerPass.Call(t.Context(), w, "hourly", "first"); err != nil {
		t.Fatal(err)
	}
	return w
}

func expectPassed(t *testing.T, w *grainstest.World, want ...string) {
	t.Helper()
	if got, err := pacerNotes.Call(t.Context(), w, "hourly", struct{}{}); err != nil || !slices.Equal(got, want) {
		t.Fatalf("got %v and %v, want %v", got, err, want)
	}
	if stuck := w.Stuck(); len(stuck) > 0 {
		t.Fatalf("stuck: %+v", stuck)
	}
}

func TestNotNowIsNotStored(t *testing.T) {
	t.Parallel()
	for key, method := range map[string]grains.WriteMethod[string, struct{}]{"hourly": pacerPass, "other": pacerSlow} {
		w := newPacers(t)
		call := func() *failure.Error {
			_, err := method.IdempotencyKey("k").Call(t.Context(), w, key, "second")
			e, _ := errors.AsType[*failure.Error](err)
			return e
		}
		for _, left := range []time.Duration{time.Hour, 30 * time.Minute} {
			if e := call(); !e.NotNow() || e.RetryAfter != left || e.Refusal() != tooSoon || e.Outcome() != failure.NotDone || e.Details() != nil {
				t.Fatalf("%s: got %#v, want a delay of %v", key, e, left)
			}
			w.Advance(30 * time.Minute)
		}
		for range 2 {
			if e := call(); e != nil {
				t.Fatalf("%s: %v", key, e)
			}
		}
		expectPassed(t, w, "first", "second")
	}
}

func TestMessagesWaitForTheDelayInOrder(t *testing.T) {
	t.Parallel()
	w, names := newPacers(t), []string{"first", "a", "b", "exempt"}
	if _, err := pacerSend.Call(t.Context(), w, "other", names[1:]); err != nil {
		t.Fatal(err)
	}
	passed := names[:1]
	for _, next := range [][]string{names[:2], names} {
		w.Advance(time.Hour - time.Second)
		w.Crash()
		expectPassed(t, w, passed...)
		w.Advance(time.Second)
		passed = next
		expectPassed(t, w, passed...)
	}
}

func TestATaskWaitsForTheDelayWithoutUsingAnAttempt(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"plain", "wrapped"} {
		w := newPacers(t)
		if _, err := pacerStart.Call(t.Context(), w, "other", name); err != nil {
			t.Fatal(err)
		}
		w.Advance(time.Hour - time.Second)
		expectPassed(t, w, "first")
		w.Advance(time.Second)
		expectPassed(t, w, "first", name)
	}
}
