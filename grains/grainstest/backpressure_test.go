package grainstest_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// flow says how many messages a pump sends to the basin, and what the basin does with each.
type flow struct {
	Total  int
	ByTask bool
}

var (
	startPump = grains.Write[flow, int]("Pump", "Start")
	pump      = grains.Write[flow, int]("Pump", "Pump")
	pumped    = grains.Read[int, int]("Pump", "Pumped")
	pour      = grains.Write[bool, int]("Basin", "Pour")
	drain     = grains.NewTask[int, int]("Basin", "Drain")
	drained   = grains.Read[int, int]("Basin", "Drained")
)

// waterworks declares a pump that sends in a loop, and a basin whose handler and task fail while clogged returns an error.
func waterworks(clogged func() error) []*grains.Kind {
	count := func(n *int, _ *grains.View, _ int) (int, error) { return *n, nil }
	return []*grains.Kind{
		grains.New("Pump",
			grains.OnWrite(startPump, func(_ *int, t *grains.Turn, f flow) (int, error) {
				pump.Send(t, t.Key(), f)
				return 0, nil
			}),
			grains.OnWrite(pump, func(sent *int, t *grains.Turn, f flow) (int, error) {
				for range min(100, f.Total-*sent) {
					pour.Send(t, "b", f.ByTask)
					*sent++
				}
				if *sent < f.Total {
					pump.Send(t, t.Key(), f)
				}
				return 0, nil
			}),
			grains.OnRead(pumped, count)),
		grains.New("Basin",
			grains.OnWrite(pour, func(n *int, t *grains.Turn, byTask bool) (int, error) {
				if byTask {
					drain.Start(t, 0)
					return 0, nil
				}
				*n++
				return 0, clogged()
			}),
			grains.OnTask(drain,
				func(*grains.TaskTurn, int) (int, error) { return 0, clogged() },
				func(n *int, _ *grains.Turn, _ grains.Result[int, int]) error {
					*n++
					return nil
				}),
			grains.OnRead(drained, count)),
	}
}

const notNow = failure.Refusal("NOT_NOW")

var errClogged = errors.New("the basin is clogged")

// settledFlow starts a flow, and returns its world once that has settled.
func settledFlow(tb testing.TB, f flow, clogged func() error) *grainstest.World {
	tb.Helper()
	w := grainstest.New(tb, waterworks(clogged)...)
	for _, total := range []int{1, f.Total} { // the pump could otherwise finish before the basin's first turn
		if _, err := startPump.Call(tb.Context(), w, "p", flow{total, f.ByTask}); err != nil {
			tb.Fatal(err)
		}
		w.Settle()
	}
	return w
}

func wantFlow(t *testing.T, w *grainstest.World, minSent, maxSent, done int) {
	t.Helper()
	sent, err := pumped.Call(t.Context(), w, "p", 0)
	if err != nil || sent < minSent || sent > maxSent {
		t.Errorf("the pump has sent %d messages, %v; want %d to %d", sent, err, minSent, maxSent)
	}
	if got, err := drained.Call(t.Context(), w, "b", 0); err != nil || got != done {
		t.Errorf("the basin has finished %d, %v; want %d", got, err, done)
	}
}

func TestSettleFinishesMessagesThatWaitForRoom(t *testing.T) {
	t.Parallel()
	w := settledFlow(t, flow{Total: 1500, ByTask: true}, func() error { return nil })
	wantFlow(t, w, 1500, 1500, 1500)
}

func TestABrokenRecipientStopsItsSenderForTenSeconds(t *testing.T) {
	t.Parallel()
	v := new(verdicts)
	t.Run("world", func(t *testing.T) {
		v.TB = t
		w := settledFlow(v, flow{Total: 2000}, func() error { return errClogged })
		wantFlow(t, w, 1000, 1100, 0)
		w.Advance(10*time.Second - time.Millisecond)
		wantFlow(t, w, 1000, 1100, 0)
		w.Advance(time.Millisecond)
		wantFlow(t, w, 2000, 2000, 0)
	})
	if strings.Count(v.errors, "is stuck") != 1 || !strings.Contains(v.errors, errClogged.Error()) {
		t.Errorf("the world has reported %q", v.errors)
	}
}

func TestALargeBacklogStopsItsSenderUntilItHasStalled(t *testing.T) {
	t.Parallel()
	w := settledFlow(t, flow{Total: 13_000, ByTask: true}, func() error { return errClogged })
	w.Advance(3*time.Second - time.Millisecond)
	wantFlow(t, w, 10_000, 12_000, 0)
	w.Advance(time.Millisecond)
	wantFlow(t, w, 13_000, 13_000, 0)
	for _, m := range w.Stuck() {
		if !m.Task {
			t.Fatalf("a message that waits for room is reported: %v", m)
		}
	}
}

func TestASenderContinuesWithItsRecipient(t *testing.T) {
	t.Parallel()
	for _, crashes := range []bool{false, true} {
		var open atomic.Bool
		w := settledFlow(t, flow{Total: 2000}, func() error {
			if open.Load() {
				return nil
			}
			return notNow.Refuse("").After(time.Second)
		})
		wantFlow(t, w, 1000, 1100, 0)
		open.Store(true)
		pause := time.Second
		if crashes {
			w.Crash()
			pause = 10 * time.Second
		}
		w.Advance(pause)
		wantFlow(t, w, 2000, 2000, 2000)
	}
}

func TestAWorldNamesTheCauseOfAWait(t *testing.T) {
	t.Parallel()
	v := new(verdicts)
	t.Run("world", func(t *testing.T) {
		v.TB = t
		settledFlow(v, flow{Total: 2000}, func() error { return errClogged })
	})
	if strings.Count(v.errors, "is stuck") != 1 || !strings.Contains(v.errors, errClogged.Error()) {
		t.Errorf("the world has reported %q", v.errors)
	}
	if want := "messages wait at Pump/p, because Basin/b has no room"; !strings.Contains(v.logs, want) {
		t.Errorf("the world has logged %q, want %q", v.logs, want)
	}
}

// TestSettleReturnsFromACycleOfWaits has two grains that send to each other, and put off what they get. Their waits end by themselves.
func TestSettleReturnsFromACycleOfWaits(t *testing.T) {
	t.Parallel()
	serve, volley := grains.Write[string, int]("Player", "Serve"), grains.Write[string, int]("Player", "Volley")
	hit := grains.Write[int, int]("Player", "Hit")
	v := new(verdicts)
	t.Run("world", func(t *testing.T) {
		v.TB = t
		w := grainstest.New(v, grains.New("Player",
			grains.OnWrite(serve, func(_ *int, t *grains.Turn, to string) (int, error) {
				volley.Send(t, t.Key(), to)
				return 0, nil
			}),
			grains.OnWrite(volley, func(volleys *int, t *grains.Turn, to string) (int, error) {
				for range 100 {
					hit.Send(t, to, 0)
				}
				*volleys++
				if *volleys < 30 {
					volley.Send(t, t.Key(), to)
				}
				return 0, nil
			}),
			grains.OnWrite(hit, func(*int, *grains.Turn, int) (int, error) { return 0, notNow.Refuse("").After(time.Hour) })))
		for from, to := range map[string]string{"a": "b", "b": "a"} {
			if _, err := serve.Call(t.Context(), w, from, to); err != nil {
				t.Fatal(err)
			}
		}
		w.Advance(2 * time.Minute)
	})
	if v.errors != "" || strings.Contains(v.logs, "has no room") {
		t.Errorf("the world has reported %q, and logged %q", v.errors, v.logs)
	}
}
