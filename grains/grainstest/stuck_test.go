package grainstest_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// verdicts collects what a world reports.
type verdicts struct {
	testing.TB

	mu           sync.Mutex
	errors, logs string
}

func (v *verdicts) Errorf(format string, args ...any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.errors += fmt.Sprintf(format, args...)
}

func (v *verdicts) Logf(format string, args ...any) { v.logs += fmt.Sprintf(format, args...) }

var (
	postLetter = grains.Write[string, int]("Mailbox", "Post")
	openLetter = grains.Write[string, int]("Mailbox", "Open").Refuses("RETURNED")
	postmark   = grains.Read[int, time.Time]("Mailbox", "Postmark")
)

// mailboxes declares a kind whose letters say what happens to them.
func mailboxes() *grains.Kind {
	var panicked atomic.Bool
	return grains.New("Mailbox",
		grains.OnWrite(postLetter, func(_ *int, t *grains.Turn, letter string) (int, error) {
			if letter == "misdirected" {
				grains.Write[string, int]("Nobody", "Open").Send(t, "b", letter)
			} else {
				openLetter.Send(t, "b", letter)
			}
			return 0, nil
		}),
		grains.OnWrite(openLetter, func(_ *int, _ *grains.Turn, letter string) (int, error) {
			if letter == "explosive" && !panicked.Swap(true) {
				panic("bang")
			}
			if letter == "illegible" {
				return 0, errors.New("cannot read it")
			}
			if letter == strings.ToUpper(letter) {
				return 0, failure.Refusal(letter)
			}
			return 0, nil
		}),
		grains.OnRead(postmark, func(_ *int, v *grains.View, _ int) (time.Time, error) { return v.Now(), nil }))
}

// wantStuck checks the number of stuck messages, which then do not fail the test.
func wantStuck(t *testing.T, w *grainstest.World, want int) {
	t.Helper()
	if stuck := w.Stuck(); len(stuck) != want {
		t.Errorf("%d messages are stuck, want %d: %.500v", len(stuck), want, fmt.Sprint(stuck))
	}
}

func TestAWorldNoticesLostWork(t *testing.T) {
	t.Parallel()
	for letter, want := range map[string]string{
		"friendly":    "",
		"explosive":   "the message Open to Mailbox/b panicked: bang", // although its second attempt succeeds
		"RETURNED":    `Open("RETURNED") from Mailbox/a to Mailbox/b was refused`,
		"TORN":        "Mailbox/Open was refused with TORN, which it does not declare",
		"illegible":   "cannot read it", // although it has failed only once
		"misdirected": "from Mailbox/a to Nobody/b",
	} {
		v := new(verdicts)
		t.Run(letter, func(t *testing.T) {
			v.TB = t
			w := grainstest.New(v, mailboxes())
			if _, err := postLetter.Call(t.Context(), w, "a", letter); err != nil {
				t.Fatal(err)
			}
			if letter == "explosive" {
				w.Advance(time.Hour)
			}
		})
		if !strings.Contains(v.errors, want) || (want == "" && v.errors != "") {
			t.Errorf("%s: got %q, want %q", letter, v.errors, want)
		}
	}
}

func TestAWorldNoticesALostResult(t *testing.T) {
	t.Parallel()
	deliver := grains.NewTask[string, string]("Mailbox", "Deliver")
	failAt := func(step, letter string) error {
		if step == letter {
			return errors.New("failed at the " + step)
		}
		return nil
	}
	kind := grains.New("Mailbox",
		grains.OnWrite(postLetter, func(_ *int, t *grains.Turn, letter string) (int, error) {
			deliver.Start(t, letter)
			return 0, nil
		}),
		grains.OnTask(deliver,
			func(_ *grains.TaskTurn, letter string) (string, error) { return letter, failAt("attempt", letter) },
			func(_ *int, _ *grains.Turn, r grains.Result[string, string]) error { return failAt("result", r.Reply) }))
	for letter, lost := range map[string]bool{"none": false, "attempt": false, "result": true} {
		v := new(verdicts)
		t.Run(letter, func(t *testing.T) {
			v.TB = t
			if _, err := postLetter.Call(t.Context(), grainstest.New(v, kind), "a", letter); err != nil {
				t.Fatal(err)
			}
		})
		if strings.Contains(v.errors, "failed at the") != lost {
			t.Errorf("%s: got %q", letter, v.errors)
		}
	}
}

func TestStuckExcusesOnlyTheMessagesThatItReturns(t *testing.T) {
	t.Parallel()
	for _, letter := range []string{"RETURNED", "illegible", "explosive", "misdirected"} {
		for _, again := range []bool{false, letter != "explosive"} {
			v := new(verdicts)
			t.Run(letter, func(t *testing.T) {
				v.TB = t
				w := grainstest.New(v, mailboxes())
				_, err := postLetter.Call(t.Context(), w, "a", letter)
				if stuck := w.Stuck(); err != nil || len(stuck) != 1 || stuck[0].Refused != (letter == "RETURNED") || stuck[0].From != "Mailbox/a" {
					t.Errorf("got %v, %v", stuck, err)
				}
				w.Advance(time.Minute) // the message fails again
				if again {
					_, _ = postLetter.Call(t.Context(), w, "c", letter)
				}
			})
			if strings.Contains(v.errors, "Mailbox/a") || strings.Contains(v.errors, "from Mailbox/c") != again || (!again && v.errors != "") {
				t.Errorf("%s, with a second letter %t: got the errors %q", letter, again, v.errors)
			}
		}
	}
}

// TestDistantReminder has a reminder that is further away than a time.Duration can express.
func TestDistantReminder(t *testing.T) {
	t.Parallel()
	remind := grains.Write[int, int]("Calendar", "Remind")
	var rang []int
	calendar := grains.New("Calendar", grains.OnWrite(remind, func(_ *int, t *grains.Turn, year int) (int, error) {
		if year == 0 {
			rang = append(rang, t.Now().Year())
		} else {
			remind.Send(t, t.Key(), 0, grains.At(time.Date(year, 6, 1, 0, 0, 0, 0, time.UTC)))
		}
		return 0, nil
	}))
	w := grainstest.New(t, calendar)
	w.SetTime(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC))
	for _, year := range []int{9999, 2040} {
		if _, err := remind.Call(t.Context(), w, fmt.Sprint(year), year); err != nil {
			t.Fatal(err)
		}
		w.Advance(time.Hour)
	}
	w.SetTime(w.Now().AddDate(20, 0, 0))
	if len(rang) != 1 || rang[0] != 2040 {
		t.Errorf("reminders ran in the years %v, want only 2040", rang)
	}
}

func TestClockDoesNotWrap(t *testing.T) {
	t.Parallel()
	v := &verdicts{TB: t}
	w := grainstest.New(v, mailboxes())
	w.SetTime(w.Now().AddDate(290, 0, 0))
	before := w.Now()
	w.SetTime(before.AddDate(3, 0, 0))
	if !strings.Contains(v.errors, "292 years") || !w.Now().Equal(before) {
		t.Errorf("the clock went from %v to %v, with the errors %q", before, w.Now(), v.errors)
	}
}

func TestSetTime(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, mailboxes())
	for _, year := range []int{2001, 2100} {
		want := time.Date(year, 2, 3, 4, 5, 6, 0, time.UTC)
		w.SetTime(want)
		if got, err := postmark.Call(t.Context(), w, "a", 0); !got.Equal(want) || !w.Now().Equal(want) || err != nil {
			t.Errorf("the grain sees %v, and the test %v, %v; want %v", got, w.Now(), err, want)
		}
	}
}
