package grains_test

import (
	"bytes"
	"cmp"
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
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

var (
	hold      = grains.Write[struct{}, struct{}]("Device", "Hold")
	ping      = grains.Read[struct{}, struct{}]("Device", "Ping")
	startJob  = grains.Write[string, struct{}]("Device", "Start") // takes the task's name
	deviceJob = grains.NewTask[struct{}, struct{}]("Device", "Job")
	uninstall = grains.Write[struct{}, struct{}]("Device", "Uninstall")
)

// A link is a local value.
type link struct {
	name string
	ctx  context.Context
}

// devices runs a kind whose slow handler and task pass their turns to the test. It records when
// the kind's local values are opened and closed.
type devices struct {
	*rig

	links   grains.Local[*link]
	turns   chan heldTurn
	metrics *metrics.Set
	// The test may set these hooks, which run at the start of devices.open and at the end of
	// devices.close.
	opening func(context.Context) error
	closing func()

	mu     sync.Mutex
	opens  int
	events []string
}

// heldTurn is a turn whose handler or task returns when the test calls finish.
type heldTurn struct {
	grains.IOTurn

	finish func()
}

// end lets the handler or task return, and waits for the consequences.
func (h heldTurn) end() {
	h.finish()
	synctest.Wait()
}

func withDevices(t *testing.T, cfg actors.Config, test func(*testing.T, *devices)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		d := &devices{turns: make(chan heldTurn), metrics: metrics.NewSet()}
		d.links = grains.NewLocal(d.open, d.close)
		cfg.Store, cfg.Metrics = cmp.Or[storage.Store](cfg.Store, newStore()), d.metrics
		d.rig = newRigWith(t, cfg, grains.New("Device",
			grains.OnWrite(hold, func(_ *struct{}, t *grains.SlowTurn, _ struct{}) (struct{}, error) { return d.handOver(t) }),
			grains.OnWrite(startJob, func(_ *struct{}, t *grains.Turn, name string) (struct{}, error) {
				deviceJob.Start(t, struct{}{}, grains.Named(name), grains.Timeout(time.Hour))
				return struct{}{}, nil
			}),
			grains.OnTask(deviceJob, func(t *grains.TaskTurn, _ struct{}) (struct{}, error) { return d.handOver(t) },
				func(*struct{}, *grains.Turn, grains.Result[struct{}, struct{}]) error { return nil }),
			grains.OnRead(ping, func(*struct{}, *grains.View, struct{}) (struct{}, error) { return struct{}{}, nil }),
			grains.OnWrite(uninstall, func(_ *struct{}, t *grains.Turn, _ struct{}) (struct{}, error) {
				t.DeleteAndCancel()
				return struct{}{}, nil
			})))
		test(t, d)
	})
}

func (d *devices) handOver(t grains.IOTurn) (struct{}, error) {
	ended := make(chan struct{})
	d.turns <- heldTurn{t, func() { close(ended) }}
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

// taskTurn starts a task, and returns the turn of its first attempt.
func (d *devices) taskTurn(key, name string) heldTurn {
	d.t.Helper()
	d.must(startJob.Call(d.t.Context(), d, key, name))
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

// use runs a slow handler that gets the grain's local value.
func (d *devices) use(key string) *link {
	d.t.Helper()
	turn := d.slowTurn(key)
	defer turn.end()
	return d.of(turn)
}

// expect checks the events that have occurred since it was last called.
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
		d.expect("once that grain is idle too", "close a1")
		if first.ctx.Err() == nil {
			t.Error("the context of a closed value has not ended")
		}
		d.use("a")
		d.expect("after another use", "open a3")
	})
}

func TestLocalValueOutlastsTheCommitsOfAGrainWithoutState(t *testing.T) {
	t.Parallel()
	withDevices(t, actors.Config{Store: durableStore()}, func(t *testing.T, d *devices) {
		go func() { _, _ = hold.IdempotencyKey("1").Call(t.Context(), d, "a", struct{}{}) }()
		keyed := <-d.turns
		d.of(keyed)
		keyed.end()
		time.Sleep(time.Minute)
		d.expect("after a call with an idempotency key", "open a1")
		d.taskTurn("a", "job").end()
		time.Sleep(time.Minute)
		d.expect("after a task", "")
		time.Sleep(2 * time.Minute)
		d.expect("once the grain is idle", "close a1")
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
			d.of(turn)
			if time.Since(began) != want {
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

func TestTasksShareOneOpen(t *testing.T) {
	t.Parallel()
	withDevices(t, actors.Config{}, func(t *testing.T, d *devices) {
		d.opening = func(ctx context.Context) error {
			time.Sleep(10 * time.Second)
			return ctx.Err()
		}
		first, others := d.taskTurn("a", "first"), []heldTurn{d.taskTurn("a", "second"), d.taskTurn("a", "third")}
		var callers sync.WaitGroup
		callers.Go(func() {
			if _, err := d.links.Of(first); !errors.Is(err, context.Canceled) {
				t.Errorf("the canceled task got the error %v", err)
			}
		})
		synctest.Wait()
		for _, turn := range others {
			callers.Go(func() {
				if l, err := d.links.Of(turn); err != nil || l.name != "a1" {
					t.Errorf("got %v, %v; want the value a1", l, err)
				}
			})
		}
		synctest.Wait()
		d.taskTurn("a", "first").end() // replaces the task that started the open
		callers.Wait()
		for _, turn := range append(others[1:], first) {
			turn.end()
		}
		time.Sleep(10 * time.Minute)
		d.expect("while one task still uses the value", "open a1")
		others[0].end()
		time.Sleep(121 * time.Second)
		d.expect("once the grain is idle", "close a1")
	})
}

func TestValueThatTwoTasksDiscardIsReplacedOnce(t *testing.T) {
	t.Parallel()
	withDevices(t, actors.Config{}, func(_ *testing.T, d *devices) {
		first, second := d.taskTurn("a", "first"), d.taskTurn("a", "second")
		defer first.end()
		defer second.end()
		d.of(first)
		d.of(second)
		d.links.Discard(first)
		d.of(first)
		d.expect("after the first discard", "open a1, open a2")
		d.links.Discard(second)
		d.of(second)
		d.expect("after the second discard", "close a1")
	})
}

// slowCommits returns a durable store whose commits take a second before they reach the given store.
func slowCommits(inner storage.Store) storage.Store {
	store := faultstore.WrapAs(inner, true)
	store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		time.Sleep(time.Second)
		return c.Do()
	})
	return store
}

func TestTaskOfADeletedGrainOpensNoValue(t *testing.T) {
	t.Parallel()
	withDevices(t, actors.Config{Store: slowCommits(newStore())}, func(t *testing.T, d *devices) {
		turn := d.taskTurn("a", "job")
		d.of(turn)
		go func() { _, _ = uninstall.Call(t.Context(), d, "a", struct{}{}) }()
		synctest.Wait()
		if _, err := d.links.Of(turn); !errors.Is(err, context.Canceled) {
			t.Errorf("before the deletion was durable, the task got the error %v, want %v", err, context.Canceled)
		}
		time.Sleep(2 * time.Second)
		d.expect("while the task runs", "open a1")
		turn.end()
		d.expect("after the task has returned", "close a1")
	})
}

func TestValueOfATaskThatSurvivesARollback(t *testing.T) {
	t.Parallel()
	store := durableStore()
	withDevices(t, actors.Config{Store: slowCommits(store)}, func(t *testing.T, d *devices) {
		turn := d.taskTurn("a", "job")
		store.OnCommit(faultstore.Refuse)
		if _, err := uninstall.Call(t.Context(), d, "a", struct{}{}); err == nil {
			t.Error("a deletion succeeded although its commit was refused")
		}
		store.OnCommit(nil)
		d.of(turn)
		turn.end()
		d.expect("after a deletion was rolled back", "open a1")
		d.must(uninstall.Call(t.Context(), d, "a", struct{}{}))
		d.expect("after a deletion has succeeded", "close a1")
	})
}

func TestStopWaitsForTheValueOfAnInterruptedTask(t *testing.T) {
	t.Parallel()
	withDevices(t, actors.Config{}, func(_ *testing.T, d *devices) {
		turn := d.taskTurn("a", "job")
		d.of(turn)
		go func() {
			<-turn.Done()
			time.Sleep(3 * time.Second)
			turn.finish()
		}()
		d.stop()
		d.expect("when Stop has returned", "open a1, close a1")
	})
}
