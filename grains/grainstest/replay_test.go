package grainstest_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

// verdict is a test that collects its errors, and runs its cleanups on demand.
type verdict struct {
	testing.TB

	failures []string
	cleanups []func()
}

func (v *verdict) Errorf(format string, args ...any) {
	v.failures = append(v.failures, fmt.Sprintf(format, args...))
}

func (v *verdict) Cleanup(f func()) { v.cleanups = append(v.cleanups, f) }

// judge runs a test in a world, and returns its errors.
func judge(t *testing.T, test func(w *grainstest.World), kinds ...*grains.Kind) string {
	t.Helper()
	v := &verdict{TB: t}
	test(grainstest.New(v, kinds...))
	for _, f := range v.cleanups {
		f()
	}
	return strings.Join(v.failures, "\n")
}

const limiterBusy = failure.Refusal("BUSY")

var (
	limiterTake = grains.Write[struct{}, struct{}]("Limiter", "Take")
	mailerSend  = grains.Write[int, struct{}]("Mailer", "Send")
	mailerNudge = grains.Write[struct{}, struct{}]("Mailer", "Nudge")
	mailerPost  = grains.Write[struct{}, struct{}]("Mailer", "Post")
	mailerTask  = grains.NewTask[struct{}, struct{}]("Mailer", "Deliver")
)

// limiter returns a kind that refuses its first two calls, and counts all of them.
func limiter(calls *int) *grains.Kind {
	return grains.New("Limiter", grains.OnWrite(limiterTake, func(*struct{}, *grains.Turn, struct{}) (struct{}, error) {
		*calls++
		if *calls <= 2 {
			return struct{}{}, limiterBusy
		}
		return struct{}{}, nil
	}))
}

// mailer returns a kind whose method Send starts a task with a limit of attempts, and whose method Nudge
// sends a message to a slow handler.
func mailer(task func(*grains.TaskTurn) error, slow func(*grains.SlowTurn) error) *grains.Kind {
	return grains.New("Mailer",
		grains.OnWrite(mailerSend, func(_ *struct{}, t *grains.Turn, attempts int) (struct{}, error) {
			mailerTask.Start(t, struct{}{}, grains.Attempts(attempts))
			return struct{}{}, nil
		}),
		grains.OnWrite(mailerNudge, func(_ *struct{}, t *grains.Turn, _ struct{}) (struct{}, error) {
			mailerPost.Send(t, t.Key(), struct{}{})
			return struct{}{}, nil
		}),
		grains.OnWrite(mailerPost, func(_ *struct{}, t *grains.SlowTurn, _ struct{}) (struct{}, error) { return struct{}{}, slow(t) }),
		grains.OnTask(mailerTask, func(t *grains.TaskTurn, _ struct{}) (struct{}, error) { return struct{}{}, task(t) },
			func(*struct{}, *grains.Turn, grains.Result[struct{}, struct{}]) error { return nil }))
}

// plainly replaces the error of a call with one that does not name it.
func plainly(_ struct{}, err error) error {
	if err != nil {
		return errors.New("not now")
	}
	return nil
}

func TestAReplayedRefusalFailsTheTest(t *testing.T) {
	for name, tt := range map[string]struct {
		attempts int // 0 for the slow handler
		wait     time.Duration
		recovers bool
		fails    bool
	}{
		"before the first retry": {attempts: 1000, fails: true},
		"after many retries":     {attempts: 1000, wait: time.Hour, fails: true},
		"without attempts left":  {attempts: 3, wait: time.Hour, fails: true},
		"in a slow handler":      {wait: time.Minute, fails: true},
		"without a retry":        {attempts: 1, wait: time.Hour},
		"if the task recovers":   {attempts: 1000, wait: time.Hour, recovers: true},
	} {
		t.Run(name, func(t *testing.T) {
			kind := mailer(func(t *grains.TaskTurn) error {
				err := plainly(limiterTake.Call(t, t, "mail", struct{}{}))
				if tt.recovers && t.Attempt() > 3 {
					return nil
				}
				return err
			}, func(t *grains.SlowTurn) error { return plainly(limiterTake.Call(t, t, "mail", struct{}{})) })
			calls := 0
			got := judge(t, func(w *grainstest.World) {
				var err error
				if tt.attempts == 0 {
					_, err = mailerNudge.Call(t.Context(), w, "m", struct{}{})
				} else {
					_, err = mailerSend.Call(t.Context(), w, "m", tt.attempts)
				}
				if err != nil {
					t.Error(err)
				}
				w.Advance(tt.wait)
			}, kind, limiter(&calls))
			const want = "Limiter/mail has refused a write with BUSY; every retry gets a replay"
			if tt.fails != (got != "") || tt.fails != strings.Contains(got, want) || calls != 1 {
				t.Errorf("the limiter has had %d calls, and the test has reported %q", calls, got)
			}
		})
	}
}

func TestAfreshAsksAgain(t *testing.T) {
	calls := 0
	w := grainstest.New(t, limiter(&calls), mailer(func(t *grains.TaskTurn) error {
		if _, err := handles.NewCounter(t.Afresh(), "sent").Add(t, 100); err != nil {
			return err
		}
		if err := plainly(limiterTake.Call(t, t.Afresh(), "mail", struct{}{})); err != nil {
			return err
		}
		_, err := handles.NewCounter(t, "sent").Add(t, 1)
		return err
	}, func(t *grains.SlowTurn) error { return plainly(limiterTake.Call(t, t.Afresh(), "mail", struct{}{})) }))

	// Two runs are refused, and the world discards the first run that succeeds.
	if _, err := mailerSend.Call(t.Context(), w, "m", 10); err != nil {
		t.Fatal(err)
	}
	w.Advance(time.Minute)
	if sent, err := handles.NewCounter(w, "sent").Get(t.Context()); sent != 401 || calls != 4 || err != nil {
		t.Errorf("the counter is %d, %v, and the limiter has had %d calls; want 401 and 4", sent, err, calls)
	}
	calls = 0
	if _, err := mailerNudge.Call(t.Context(), w, "m", struct{}{}); err != nil {
		t.Fatal(err)
	}
	w.Advance(time.Minute)
	if calls != 4 {
		t.Errorf("the slow handler has called the limiter %d times, want 4", calls)
	}
}
