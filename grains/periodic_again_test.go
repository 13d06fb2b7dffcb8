package grains_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// TestScheduleIsSetAgain sets a periodic reminder at 0 s and again at 70 s. Unless the tick at 60 s
// has run by then, it is overdue.
func TestScheduleIsSetAgain(t *testing.T) {
	t.Parallel()
	type options = []grains.SendOption
	every, cron := grains.Every(time.Minute), grains.Cron("* * * * *", time.UTC)
	at := func(second int) grains.SendOption {
		return grains.At(time.Date(2000, 1, 1, 0, 0, second, 0, time.UTC)) // from the start of a bubble
	}
	all := []time.Duration{60, 120, 180}
	for title, row := range map[string]struct {
		first, second options
		ran, cancels  bool
		want          []time.Duration
	}{
		"Cron":                {first: options{cron}, second: options{cron}, want: all},
		"Cron After":          {first: options{cron}, second: options{cron, grains.After(time.Second)}, want: all},
		"Cron postponed":      {first: options{cron}, second: options{cron, at(121)}, want: []time.Duration{180}},
		"Every":               {first: options{every}, second: options{every}, want: all},
		"Every, not due":      {first: options{every}, second: options{every}, ran: true, want: all},
		"At the next tick":    {first: options{every, at(60)}, second: options{every, at(120)}, want: all},
		"At a past tick":      {first: options{every, at(60)}, second: options{every, at(60)}, ran: true, want: all},
		"At another time":     {first: options{every}, second: options{every, at(90)}, want: []time.Duration{90, 150}},
		"no longer postponed": {first: options{every, at(600)}, second: options{every}, want: []time.Duration{130}},
		"another period":      {first: options{every}, second: options{grains.Every(time.Second * 90)}, want: []time.Duration{160}},
		"restarted by After":  {first: options{every}, second: options{every, grains.After(time.Minute)}, want: []time.Duration{130}},
		"restarted by Cancel": {first: options{every}, second: options{every}, cancels: true, want: []time.Duration{130}},
	} {
		for _, request := range []string{"tick", "changed"} {
			bubble.Subtest(t, title+", "+request, func(t *testing.T) {
				log, name := &tickLog{began: time.Now()}, grains.Named("x")
				tick := func(t *grains.Turn) error { log.add(t); return nil }
				e := newErrands(t, actors.Config{}, steps{
					"tick": tick, "changed": tick, "first": sends("tick", append(row.first, name)...),
					"second": func(t *grains.Turn) error {
						if row.cancels {
							t.Cancel("x")
						}
						return sends(request, append(row.second, name)...)(t)
					},
				})
				e.run("k", "first")
				if !row.ran {
					e.pause()
				}
				bubble.Pass(70 * time.Second)
				e.restart()
				e.run("k", "second")
				before := e.count("tick")
				e.crash()
				e.resume()
				bubble.Pass(111 * time.Second)
				log.want(t, row.want...)
				if request == "changed" && e.count("tick") != before {
					t.Error("a tick has run with the old request")
				}
			})
		}
	}
	bubble.Subtest(t, "a failing tick keeps its ID", func(t *testing.T) {
		log, name := &tickLog{began: time.Now()}, grains.Named("x")
		e := newErrands(t, actors.Config{}, steps{
			"first": sends("broken", every, name), "second": sends("fixed", every, name),
			"broken": func(t *grains.Turn) error { log.add(t); return errBroken },
			"fixed":  func(t *grains.Turn) error { log.add(t); return nil },
		})
		e.run("k", "first")
		bubble.Pass(time.Minute + 200*time.Millisecond)
		e.run("k", "second")
		bubble.Pass(time.Minute)
		log.want(t, 60, 60, 120)
	})
}

// TestSlowTickGetsAnotherRequest changes the request of a tick whose slow handler has written and then
// failed. Under the same ID, a different write would fail forever.
func TestSlowTickGetsAnotherRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		set := func(request string) func(*grains.Turn) error {
			return func(t *grains.Turn) error {
				linger.Send(t, t.Key(), request, grains.Named("x"), grains.Every(time.Minute))
				return nil
			}
		}
		s := &stepper{steps: steps{"first": set("old"), "second": set("new")}}
		slow := grains.OnWrite(linger, func(_ *int, t *grains.SlowTurn, request string) (int, error) {
			n, err := act.Call(t, t, "other", request)
			if request == "old" {
				return 0, errBroken
			}
			return n, err
		})
		r := new(rig)
		*r = *newRigWith(t, actors.Config{Store: newStore(), Invoker: r}, s.kind(slow))
		r.run("k", "first")
		bubble.Pass(70 * time.Second)
		r.run("k", "second")
		bubble.Pass(130 * time.Second)
		if before, after := s.count("old"), s.count("new"); before != 1 || after != 2 {
			t.Errorf("%d ticks have written with the old request and %d with the new one, want 1 and 2", before, after)
		}
	})
}
