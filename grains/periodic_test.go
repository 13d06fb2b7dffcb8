package grains_test

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// tickLog records the runs of a periodic reminder's handler.
type tickLog struct {
	began time.Time

	mu   sync.Mutex
	dues []time.Duration // measured from tickLog.began
	ids  []string
}

// add records a run, and returns the number of runs so far.
func (l *tickLog) add(t grains.AnyTurn) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dues, l.ids = append(l.dues, t.Due().Sub(l.began)), append(l.ids, t.ID())
	return len(l.dues)
}

// want checks the due times of the runs, which are given in seconds. Two runs must have the same
// ID if and only if they have the same due time.
func (l *tickLog) want(t *testing.T, seconds ...time.Duration) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.EqualFunc(l.dues, seconds, func(due, n time.Duration) bool { return due.Seconds() == float64(n) }) {
		t.Fatalf("the ticks were due after %v, want %d seconds", l.dues, seconds)
	}
	for i := range l.ids {
		if slices.Index(l.ids, l.ids[i]) != slices.Index(l.dues, l.dues[i]) {
			t.Errorf("the ticks at %v have the IDs %v", l.dues, l.ids)
		}
	}
}

func TestPeriodicReminder(t *testing.T) {
	t.Parallel()
	name, every := grains.Named("x"), grains.Every(10*time.Second)
	for title, row := range map[string]struct {
		options []grains.SendOption
		// the handler, which receives the number of its run
		tick func(t *grains.Turn, run int) error
		// a function that runs after 15 seconds
		meanwhile func(e *errands)
		want      []time.Duration
	}{
		"Every":       {options: []grains.SendOption{every}, want: []time.Duration{10, 20, 30, 40, 50, 60}},
		"Every After": {options: []grains.SendOption{grains.Every(25 * time.Second), grains.After(0)}, want: []time.Duration{0, 25, 50}},
		"Cron":        {options: []grains.SendOption{grains.Cron("* * * * *", time.UTC)}, want: []time.Duration{60}},
		"Cron After":  {options: []grains.SendOption{grains.Cron("* * * * *", time.UTC), grains.After(time.Second)}, want: []time.Duration{60}},
		"outage": {
			meanwhile: func(e *errands) { e.stop(); bubble.Pass(30 * time.Second); e.open(e.t) }, want: []time.Duration{10, 40, 50, 60},
		},
		"pause":     {meanwhile: func(e *errands) { e.pause(); bubble.Pass(30 * time.Second); e.resume() }, want: []time.Duration{10, 40, 50, 60}},
		"crash":     {meanwhile: (*errands).crash, want: []time.Duration{10, 20, 30, 40, 50, 60}},
		"canceled":  {meanwhile: func(e *errands) { e.run("k", "cancel") }, want: []time.Duration{10}},
		"deleted":   {meanwhile: func(e *errands) { e.run("k", "delete") }, want: []time.Duration{10}},
		"dropped":   {meanwhile: func(e *errands) { _ = e.command(invoke.GrainDrop, "k") }, want: []time.Duration{10}},
		"restarted": {meanwhile: func(e *errands) { e.run("k", "cancel", "set") }, want: []time.Duration{10, 25, 35, 45, 55}},
		"canceled by its handler": {
			tick: func(t *grains.Turn, _ int) error { t.Cancel("x"); return nil }, want: []time.Duration{10},
		},
		"refused": {tick: func(*grains.Turn, int) error { return errClosedToday }, want: []time.Duration{10, 20, 30, 40, 50, 60}},
		"failing": {
			options: []grains.SendOption{grains.Every(time.Second)},
			tick: func(t *grains.Turn, run int) error {
				if run <= 3 {
					return errBroken
				}
				if run == 5 {
					t.Cancel("x")
				}
				return nil
			},
		},
	} {
		bubble.Subtest(t, title, func(t *testing.T) {
			log, options := &tickLog{began: time.Now()}, row.options
			if options == nil {
				options = []grains.SendOption{every}
			}
			e := newErrands(t, actors.Config{}, steps{"set": sends("tick", append(options, name)...), "tick": func(t *grains.Turn) error {
				if run := log.add(t); row.tick != nil {
					return row.tick(t, run)
				}
				return nil
			}})
			e.run("k", "set")
			bubble.Pass(15 * time.Second)
			if row.meanwhile != nil {
				row.meanwhile(e)
			}
			bubble.Pass(time.Until(log.began.Add(61 * time.Second)))
			if row.want != nil {
				log.want(t, row.want...)
			} else if last := log.dues[len(log.dues)-1] / time.Second; last < 4 { // the three retries take at least 3.5 s
				t.Errorf("the ticks were due after %v; the missed ticks did not collapse", log.dues)
			} else {
				log.want(t, 1, 1, 1, 1, last)
			}
			e.run("k", "cancel")
			bubble.Pass(time.Minute) // the timer of an inbox that has left memory stays until it is due
			e.wantNoRecords()
		})
	}
}

// TestSlowTicks runs a slow handler that takes much longer than its period of 1 ms.
func TestSlowTicks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log, slowTick := &tickLog{began: time.Now()}, grains.Write[string, int]("Script", "SlowTick")
		s := &stepper{steps: steps{"send": sends("sent"), "set": func(t *grains.Turn) error {
			slowTick.Send(t, t.Key(), "", grains.Named("x"), grains.Every(time.Millisecond), grains.After(0))
			return nil
		}}}
		r := newRig(t, durableStore(), s.kind(grains.OnWrite(slowTick, func(_ *int, t *grains.SlowTurn, _ string) (int, error) {
			log.add(t)
			select {
			case <-time.After(time.Second):
			case <-t.Done():
			}
			return 0, t.Err()
		})))
		synctest.Wait() // until the outbox is loaded, a reminder waits for the next sweep
		r.run("k", "set")
		bubble.Pass(1500 * time.Millisecond)
		r.run("k", "send") // waits for the tick that is running, and for no other
		bubble.Pass(1500 * time.Millisecond)
		log.want(t, 0, 1, 2, 3)
		if s.count("sent") != 1 {
			t.Error("the ticks have starved a message")
		}
		r.rt.LosePower()
		bubble.Pass(500 * time.Millisecond)
		log.want(t, 0, 1, 2, 3, 3)
	})
}
