package grains_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
)

var (
	hold      = grains.Write[struct{}, struct{}]("Device", "Hold")
	ping      = grains.Read[struct{}, struct{}]("Device", "Ping")
	uninstall = grains.Write[struct{}, struct{}]("Device", "Uninstall")
)

// link is a local value.
type link struct {
	name string
	ctx  context.Context //nolint:containedctx // the tests check when it ends
}

// devices runs a kind whose slow handler hands its turn to the test. It records when the kind's
// local values are opened and closed.
type devices struct {
	*rig

	links   grains.Local[*link]
	turns   chan heldTurn
	metrics *metrics.Set
	// The test may set these hooks, which run at the start of open and at the end of close.
	opening func(context.Context) error
	closing func()

	mu     sync.Mutex
	opens  int
	events []string
}

// heldTurn is a turn whose handler returns when the test calls end.
type heldTurn struct {
	grains.IOTurn

	end func()
}

func withDevices(t *testing.T, cfg actors.Config, test func(*testing.T, *devices)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		d := &devices{turns: make(chan heldTurn), metrics: metrics.NewSet()}
		d.links = grains.NewLocal(d.open, d.close)
		cfg.Store, cfg.Metrics = newStore(), d.metrics
		d.rig = newRigWith(t, cfg, grains.New("Device",
			grains.OnWrite(hold, func(_ *struct{}, t *grains.SlowTurn, _ struct{}) (struct{}, error) { return d.handOver(t) }),
			grains.OnRead(ping, func(*struct{}, *grains.View, struct{}) (struct{}, error) { return struct{}{}, nil }),
			grains.OnWrite(uninstall, func(_ *struct{}, t *grains.Turn, _ struct{}) (struct{}, error) {
				t.Delete()
				return struct{}{}, nil
			})))
		test(t, d)
	})
}

func (d *devices) handOver(t grains.IOTurn) (struct{}, error) {
	ended := make(chan struct{})
	d.turns <- heldTurn{t, func() {
		close(ended)
		synctest.Wait()
	}}
	<-ended
	return struct{}{}, nil
}

func (d *devices) open(ctx context.Context, key string) (*link, error) {
	if d.opening != nil {
		if err := d.opening(ctx); err != nil {
			return nil, err
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.opens++
	l := &link{fmt.Sprint(key, d.opens), ctx}
	d.events = append(d.events, "open "+l.name)
	return l, nil
}

func (d *devices) close(l *link) {
	d.mu.Lock()
	d.events = append(d.events, "close "+l.name)
	d.mu.Unlock()
	if d.closing != nil {
		d.closing()
	}
}

// slowTurn starts a slow handler, and returns its turn.
func (d *devices) slowTurn(key string) heldTurn {
	go func() { _, _ = hold.Call(d.t.Context(), d, key, struct{}{}) }()
	return <-d.turns
}

func (d *devices) of(turn heldTurn) *link {
	d.t.Helper()
	l, err := d.links.Of(turn)
	if err != nil {
		d.t.Fatal(err)
	}
	return l
}

// use runs a slow handler that gets the grain's value.
func (d *devices) use(key string) *link {
	d.t.Helper()
	turn := d.slowTurn(key)
	defer turn.end()
	return d.of(turn)
}

// expect checks the events since its previous call.
func (d *devices) expect(when, want string) {
	d.t.Helper()
	synctest.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	if got := strings.Join(d.events, ", "); got != want {
		d.t.Errorf("%s: the events are %q, want %q", when, got, want)
	}
	d.events = nil
}

func (d *devices) expectMetrics(open, opens, failures int) {
	d.t.Helper()
	synctest.Wait()
	var text bytes.Buffer
	d.metrics.WritePrometheus(&text)
	want := fmt.Sprintf("quern_shard_local_failures_total %d\nquern_shard_local_opens_total %d\nquern_shard_local_values %d\n", failures, opens, open)
	if !strings.Contains(text.String(), want) {
		d.t.Errorf("the metrics lack the lines\n%sin\n%s", want, &text)
	}
}

func (d *devices) must(_ struct{}, err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func TestLocalValueStaysOpenUntilItsGrainIsIdle(t *testing.T) {
	t.Parallel()
	withDevices(t, actors.Config{}, func(t *testing.T, d *devices) {
		first := d.use("a")
		d.use("b")
		if again := d.use("a"); again != first || first.ctx.Err() != nil {
			t.Errorf("the second handler got %s, want %s; the context of that value has the error %v", again.name, first.name, first.ctx.Err())
		}
		time.Sleep(119 * time.Second)
		d.expect("just before the idle time", "open a1, open b2")
		d.must(ping.Call(t.Context(), d, "a", struct{}{}))
		time.Sleep(119 * time.Second)
		d.expect("after a call to one of the grains", "close b2")
		d.expectMetrics(1, 2, 0)
		time.Sleep(2 * time.Second)
		if d.expect("once that grain is idle too", "close a1"); first.ctx.Err() == nil {
			t.Error("the context of a closed value has not ended")
		}
		d.use("a")
		d.expect("after another use", "open a3")
	})
}

func TestLocalValueIsClosedWhenItsGrainLeaves(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*devices){
		"deleted":  func(d *devices) { d.must(uninstall.Call(d.t.Context(), d, "a", struct{}{})) },
		"reloaded": func(d *devices) { d.rt.LosePower() },
		"stopped":  func(d *devices) { d.stop() },
		"evicted": func(d *devices) {
			for i := range 20 {
				d.must(ping.Call(d.t.Context(), d, fmt.Sprint("other", i), struct{}{}))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withDevices(t, actors.Config{ResidentLimit: 4}, func(_ *testing.T, d *devices) {
				d.links = d.links.IdleFor(-1)
				d.use("a")
				time.Sleep(3 * time.Minute)
				d.expect("in an idle grain", "open a1")
				leave(d)
				d.expect("afterwards", "close a1")
				d.stop()
				d.expect("after the node has stopped", "")
			})
		})
	}
}

func TestLocalValueIsNotClosedWhileInUse(t *testing.T) {
	t.Parallel()
	withDevices(t, actors.Config{}, func(t *testing.T, d *devices) {
		d.links = d.links.IdleFor(time.Second)
		d.use("a")
		turn := d.slowTurn("a")
		d.of(turn)
		time.Sleep(time.Minute) // the shard abandons the handler
		d.stop()
		d.expect("while an abandoned handler runs", "open a1")
		turn.end()
		d.expect("after the handler has returned", "close a1")
		if l, err := d.links.Of(turn); err == nil {
			t.Errorf("a handler that has returned got the value %s", l.name)
		}
	})
}

func TestFailedOpenIsSharedAndThenRetried(t *testing.T) {
	t.Parallel()
	refused := errors.New("connection refused")
	withDevices(t, actors.Config{}, func(t *testing.T, d *devices) {
		turn := d.slowTurn("a")
		defer turn.end()
		for want, fail := range map[string]func(){"connection refused": func() {}, "panicked": func() { panic("bug") }, "see the node's log": runtime.Goexit} {
			d.opening = func(context.Context) error {
				time.Sleep(time.Second)
				fail()
				return refused
			}
			var callers sync.WaitGroup
			for range 3 {
				callers.Go(func() {
					if _, err := d.links.Of(turn); err == nil || !strings.Contains(err.Error(), want) {
						t.Errorf("got the error %v, want one that contains %q", err, want)
					}
				})
			}
			callers.Wait()
		}
		d.opening = nil
		d.of(turn)
		d.expect("after three failures", "open a1")
		d.expectMetrics(1, 1, 3)
		if _, err := (grains.Local[int]{}).Of(turn); err == nil || !strings.Contains(err.Error(), "NewLocal") {
			t.Errorf("the zero Local returned the error %v", err)
		}
	})
}

func TestOpenIsCanceledIfNobodyWaits(t *testing.T) {
	t.Parallel()
	withDevices(t, actors.Config{}, func(t *testing.T, d *devices) {
		d.opening = func(ctx context.Context) error {
			<-ctx.Done()
			return nil // the connection was established at the last moment
		}
		turn := d.slowTurn("a")
		defer turn.end()
		if _, err := d.links.Of(turn); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got the error %v, want that of the handler's context", err)
		}
		d.expect("after the handler has stopped waiting", "open a1, close a1")
	})
}

func TestDiscardedValueIsClosedBeforeTheNextIsOpened(t *testing.T) {
	t.Parallel()
	for closeTakes, want := range map[time.Duration]time.Duration{time.Second: time.Second, 8 * time.Second: 5 * time.Second} {
		withDevices(t, actors.Config{}, func(t *testing.T, d *devices) {
			d.closing = func() { time.Sleep(closeTakes) }
			turn := d.slowTurn("a")
			d.links.Discard(turn) // there is nothing to discard yet
			d.of(turn)
			d.of(turn)
			began := time.Now()
			d.links.Discard(turn)
			if d.of(turn); time.Since(began) != want {
				t.Errorf("with a close that takes %v, the next value was opened after %v, want %v", closeTakes, time.Since(began), want)
			}
			turn.end()
			d.expect("after a discard", "open a1, close a1, open a2")
			d.stop()
			time.Sleep(closeTakes)
		})
	}
}

func TestNodeStopsInTimeWhateverCloseDoes(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		closing        func()
		deadline, want time.Duration
	}{
		"slow":                        {func() { time.Sleep(time.Second) }, time.Minute, time.Second},
		"panics":                      {func() { panic("bug") }, time.Minute, 0},
		"hangs":                       {func() { time.Sleep(time.Hour) }, time.Minute, 5 * time.Second},
		"hangs with a short deadline": {func() { time.Sleep(time.Hour) }, 2 * time.Second, time.Second},
	} {
		withDevices(t, actors.Config{}, func(t *testing.T, d *devices) {
			d.closing = c.closing
			d.use("a")
			d.use("b")
			ctx, cancel := context.WithTimeout(t.Context(), c.deadline)
			defer cancel()
			began := time.Now()
			if err := d.rt.Stop(ctx); err != nil || time.Since(began) != c.want {
				t.Errorf("%s: Stop returned %v after %v, want nil after %v", name, err, time.Since(began), c.want)
			}
			time.Sleep(time.Hour)
		})
	}
}
