package grains_test

import (
	"errors"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// TestReminderOnABadDay checks that a reminder fires exactly once, whatever the grain is doing at
// the time, unless the reminder was canceled.
func TestReminderOnABadDay(t *testing.T) {
	t.Parallel()
	var (
		do   = grains.Write[string, int]("Alarm", "Do")
		wait = grains.Write[time.Duration, int]("Alarm", "Wait")
		ring = grains.Write[string, int]("Alarm", "Ring")
	)
	for name, row := range map[string]struct {
		// Each step is one of the following: a request for the method Do; a duration to let pass;
		// "wait", which runs a blocking handler; or "unread", which makes the next read fail.
		steps []string
		rings int64
	}{
		"its former time passes beside a handler that waits": {[]string{"set", "1s", "later", "58s", "wait"}, 1},
		"its grain cannot be read":                           {[]string{"set", "50s", "unread"}, 1},
		"its grain is in quarantine":                         {[]string{"set", "53s", "hang"}, 1},
		"it is the first of many, and cannot be read":        {[]string{"set", "set others", "50s", "unread"}, 301},
		"an empty name is cancelled":                         {[]string{"set", "cancel nothing"}, 1},
		"it is cancelled after it has failed":                {[]string{"set failing", "62s", "cancel"}, 0},
		"there are too many, and each sends":                 {[]string{"set many"}, 1500},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var rings atomic.Int64
				began, store := time.Now(), faultstore.Wrap(newStore())
				readFails := failReads(store)
				r := newRig(t, store, grains.New("Alarm",
					grains.OnWrite(do, func(_ *int, t *grains.Turn, what string) (int, error) {
						switch what {
						case "set", "set failing":
							ring.Send(t, t.Key(), what, grains.After(time.Minute), grains.Named("x"))
						case "later":
							ring.Send(t, t.Key(), what, grains.After(3*time.Minute), grains.Named("x"))
						case "set many":
							for range 1500 {
								ring.Send(t, t.Key(), what, grains.After(time.Minute))
							}
						case "set others":
							for i := range 300 {
								do.Send(t, strconv.Itoa(i), "set")
							}
						case "cancel":
							t.Cancel("x")
						case "cancel nothing":
							t.Cancel("")
						case "hang":
							time.Sleep(6 * time.Second)
						}
						return 0, nil
					}),
					grains.OnWrite(wait, func(_ *int, _ *grains.SlowTurn, d time.Duration) (int, error) {
						time.Sleep(d)
						return 0, errors.New("in vain")
					}),
					grains.OnWrite(ring, func(_ *int, t *grains.Turn, what string) (int, error) {
						switch {
						case what == "set failing" && time.Since(began) < 2*time.Minute:
							return 0, errors.New("not yet")
						case what == "set many":
							ring.Send(t, "other", "")
						default:
							rings.Add(1)
						}
						return 0, nil
					})))
				for _, step := range slices.Concat(row.steps, []string{"10m"}) {
					if pause, err := time.ParseDuration(step); err == nil {
						time.Sleep(pause)
					} else if step == "unread" {
						readFails.Store(true)
					} else if step == "wait" {
						_, _ = wait.Call(t.Context(), r, "k", 3*time.Second) // expected to fail
					} else if _, err := do.Call(t.Context(), r, "k", step); err != nil && step != "hang" {
						t.Fatal(err)
					}
				}
				if rings.Load() != row.rings || readFails.Load() {
					t.Errorf("it has rung %d times, want %d", rings.Load(), row.rings)
				}
			})
		})
	}
}
