package grains_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

func TestTaskStartsWhenItsTurnIsDurable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"refuse": func(t *grains.Turn) error { errand.Start(t, "in"); return errClosedToday }})
		if _, err := act.Call(t.Context(), e, "k", "refuse"); !errors.Is(err, errClosedToday) {
			t.Fatal(err)
		}
		e.store.OnCommit(faultstore.Refuse)
		if _, err := act.Call(t.Context(), e, "k", "start"); err == nil {
			t.Fatal("the store refused the commit, but the call succeeded")
		}
		bubble.Pass(3 * time.Second)
		e.wantNoAttempt()

		var commits atomic.Int32
		hold := make(chan struct{})
		e.store.OnBatch(func(storage.Batch) (storage.Status, bool) { commits.Add(1); <-hold; return storage.Done, true })
		go func() {
			if _, err := act.Call(t.Context(), e, "k", "start"); err != nil {
				t.Error(err)
			}
		}()
		e.wantNoAttempt()
		close(hold)
		a := e.wantAttempt(1)
		if a.Key() != "k" || a.in != "in" || len(a.ID()) != 26 {
			t.Errorf("the attempt has the key %q, the request %q and the ID %q", a.Key(), a.in, a.ID())
		}
		e.wantStatus("running")
		a.returns("out", nil)
		if want := (grains.Result[string, string]{Name: "x", ID: a.ID(), Request: "in", Reply: "out"}); len(e.results) != 1 || e.results[0] != want {
			t.Errorf("the grain has received %+v, want %+v", e.results, want)
		}
		if n := commits.Load(); n != 2 {
			t.Errorf("the task needed %d commits, want 2", n)
		}
		e.wantNoRecords()
	})
}

func TestTaskBlocksNeitherCallsNorMessages(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"send": sends("sent")})
		e.run("k", "start", "send")
		e.wantAttempt(1).returns("", errBroken)
		e.run("k", "send")
		synctest.Wait()
		if e.count("sent") != 2 {
			t.Errorf("%d of 2 messages have been applied", e.count("sent"))
		}
	})
}

func TestTaskFailures(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		end      func() (string, error)
		attempts int
		want     string
	}{
		"error":           {func() (string, error) { return "", errBroken }, 3, "HANDLER_FAILED"},
		"panic":           {func() (string, error) { panic("broken") }, 3, "HANDLER_FAILED"},
		"Goexit":          {func() (string, error) { runtime.Goexit(); return "", nil }, 3, "HANDLER_FAILED"},
		"wrapped refusal": {func() (string, error) { return "", fmt.Errorf("inner: %w", errClosedToday) }, 1, "CLOSED_TODAY"},
		"large refusal":   {func() (string, error) { return "", errClosedToday.Refuse("%5000s", "") }, 1, "LIMIT"},
		"inner LIMIT":     {func() (string, error) { return "", failure.New(failure.Limit, "inner") }, 3, "HANDLER_FAILED"},
		"refusal":         {func() (string, error) { return "", errClosedToday }, 1, "CLOSED_TODAY"},
		"large reply":     {func() (string, error) { return strings.Repeat("x", grains.MaxTaskReplyBytes), nil }, 1, "LIMIT"},
		"invalid reply":   {func() (string, error) { return "\xff", nil }, 1, "HANDLER_FAILED"},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			e := newErrands(t, actors.Config{}, steps{"start": starts("in", grains.Attempts(3))})
			e.run("k", "start")
			ids := make(map[string]bool)
			for number := 1; number <= row.attempts; number++ {
				a := e.wantAttempt(number)
				ids[a.ID()] = true
				a.end <- row.end
				delay := time.Second << (number - 1) // jitter shortens the delay by up to half
				bubble.Pass(delay/2 - time.Millisecond)
				e.wantNoAttempt()
				bubble.Pass(delay/2 + 200*time.Millisecond)
			}
			e.wantNoAttempt()
			e.wantResults(row.want)
			if len(ids) != 1 {
				t.Errorf("the attempts had the IDs %v, want one ID", ids)
			}
			e.checkTroubles("after the task has ended", 0, 0)
			e.wantNoRecords()
		})
	}
}

func TestTaskTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limits := []grains.SendOption{grains.Timeout(2 * time.Second), grains.Attempts(2)}
		e := newErrands(t, actors.Config{TaskLimit: 1}, steps{"start": starts("in", limits...), "start deaf": starts("deaf", limits...)})
		e.run("k", "start")
		a := e.wantAttempt(1)
		bubble.Pass(2*time.Second - time.Millisecond)
		if a.Err() != nil {
			t.Errorf("the context ended early: %v", a.Err())
		}
		bubble.Pass(time.Millisecond)
		if !errors.Is(a.Err(), context.DeadlineExceeded) {
			t.Errorf("the context has the error %v at its deadline", a.Err())
		}
		bubble.Pass(5 * time.Second)
		e.wantAttempt(2)
		e.wantResults("DEADLINE_EXCEEDED")

		e.run("k", "start deaf")
		abandoned := e.wantAttempt(1)
		bubble.Pass(6900 * time.Millisecond)
		e.wantNoAttempt()
		bubble.Pass(1500 * time.Millisecond)
		current := e.wantAttempt(2) // with a limit of 1, this attempt needs the slot of the abandoned attempt
		if _, err := act.Call(t.Context(), abandoned, "k", "late"); !errors.Is(err, failure.FencedToken) {
			t.Errorf("the write of the abandoned attempt got %v, want FENCED_TOKEN", err)
		}
		abandoned.returns("late", nil)
		current.returns("out", nil)
		e.wantResults("DEADLINE_EXCEEDED", "out")
	})
}

func TestCanceledTask(t *testing.T) {
	t.Parallel()
	for how, cancel := range map[string]func(*errands){
		"Cancel":   func(e *errands) { e.run("k", "cancel") },
		"Delete":   func(e *errands) { e.run("k", "delete") },
		"replaced": func(e *errands) { e.run("k", "start", "cancel"); e.wantAttempt(1) },
		"dropped":  func(e *errands) { _ = e.command(invoke.GrainDrop, "k") },
	} {
		bubble.Subtest(t, how, func(t *testing.T) {
			e := newErrands(t, actors.Config{}, nil)
			e.run("k", "start deaf")
			a := e.wantAttempt(1)
			if _, err := act.Call(a, a, "k", "early"); err != nil {
				t.Errorf("a write before the cancellation failed: %v", err)
			}
			cancel(e)
			if !errors.Is(a.Err(), context.Canceled) {
				t.Errorf("the context of the canceled task has the error %v", a.Err())
			}
			if _, err := act.Call(t.Context(), a, "k", "late"); !errors.Is(err, failure.FencedToken) || e.count("late") != 0 {
				t.Errorf("the write of the canceled task got %v, want FENCED_TOKEN", err)
			}
			if _, err := act.Call(t.Context(), a, "other", "elsewhere"); err != nil {
				t.Errorf("a write to another grain failed: %v", err)
			}
			a.returns("late", nil)
			e.wantResults()
			e.wantNoRecords()
		})
	}
	bubble.Subtest(t, "in the turn that starts it", func(t *testing.T) {
		e := newErrands(t, actors.Config{TaskLimit: 1}, steps{
			"both": func(t *grains.Turn) error { errand.Start(t, "never", grains.Named("x")); t.Cancel("x"); return nil },
		})
		e.run("k", "both")
		e.wantNoAttempt()
		e.run("k", "start")
		e.wantAttempt(1)
	})
}

// TestTaskSurvivesRefusedCommits checks that neither a cancellation nor a result takes effect if
// the store refuses its commit. The task must neither be lost nor run again.
func TestTaskSurvivesRefusedCommits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, nil)
		e.run("k", "start")
		a := e.wantAttempt(1)
		e.store.OnCommit(faultstore.Refuse)
		if _, err := act.Call(t.Context(), e, "k", "cancel"); err == nil || a.Err() != nil {
			t.Fatalf("the refused cancellation returned %v, and the task's context has the error %v", err, a.Err())
		}
		e.store.OnCommit(nil)
		if _, err := act.Call(a, a, "k", "write"); err != nil {
			t.Errorf("a write after the refused cancellation failed: %v", err)
		}
		bubble.Pass(2 * time.Second)
		e.store.OnCommit(faultstore.Refuse)
		a.returns("out", nil)
		bubble.Pass(3 * time.Second)
		e.forgetResults() // the turns that received the result were rolled back
		e.store.OnCommit(nil)
		bubble.Pass(3 * time.Second)
		e.wantNoAttempt()
		e.wantResults("out")
		e.wantNoRecords()
	})
}

// TestRefusedClaim checks that a waiting task starts even if the store refuses the commit that
// numbers its attempt.
func TestRefusedClaim(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, nil)
		e.run("k", "start")
		e.wantAttempt(1)
		e.stop()
		e.store.OnCommit(mustRefuse(t))
		e.open(t)
		bubble.Pass(3 * time.Second)
		e.wantNoAttempt()
		e.store.OnCommit(nil)
		bubble.Pass(5 * time.Second)
		e.wantAttempt(2)
	})
}

func TestInterruptedTask(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "by a crash", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"start": starts("deaf", grains.Attempts(1))})
		e.run("k", "start")
		first := e.wantAttempt(1)
		e.crash()
		second := e.wantAttempt(2)
		if first.Err() == nil || second.ID() != first.ID() {
			t.Errorf("the first context has the error %v, and the IDs are %s and %s", first.Err(), first.ID(), second.ID())
		}
		if _, err := act.Call(t.Context(), first, "k", "write"); !errors.Is(err, failure.FencedToken) {
			t.Errorf("the write of the superseded attempt got %v, want FENCED_TOKEN", err)
		}
		if _, err := act.Call(second, second, "k", "write"); err != nil || e.count("write") != 1 { // this write has the same idempotency key as the rejected write
			t.Errorf("the write of the current attempt got %v, and ran %d times", err, e.count("write"))
		}
		first.returns("late", nil)
		second.returns("out", nil)
		e.crash()
		e.wantNoAttempt()
		e.wantResults("out")
	})
	for name, between := range map[string]func(e *errands, number int){
		"by crashes between shutdowns": func(e *errands, number int) { e.restart(); e.wantAttempt(number + 1); e.crash() },
		"by crashes hours apart":       func(e *errands, _ int) { bubble.Pass(61 * time.Minute); e.crash() },
		"by commits with an unknown outcome": func(e *errands, _ int) {
			e.store.OnBatch(func(storage.Batch) (storage.Status, bool) { e.store.OnCommit(nil); return storage.Unclear, false })
			_, _ = act.Call(e.t.Context(), e, "other", "write")
		},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			e := newErrands(t, actors.Config{CountsCrashes: true}, steps{"start": starts("in", grains.Timeout(24*time.Hour))})
			e.run("k", "start")
			for range 4 { // a second consecutive crash would delay the next attempt
				all := e.started()
				if len(all) != 1 {
					t.Fatalf("%d attempts have started, want 1", len(all))
				}
				between(e, all[0].Attempt())
			}
		})
	}
	bubble.Subtest(t, "by twelve shutdowns", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"start": starts("in", grains.Attempts(1))})
		e.run("k", "start")
		for number := 1; number <= 12; number++ {
			e.wantAttempt(number)
			e.restart()
		}
		e.wantAttempt(13).returns("out", nil)
		e.wantResults("out")
	})
	bubble.Subtest(t, "by twelve moves", func(t *testing.T) {
		e := &errands{store: durableStore(), steps: steps{"start": starts("in", grains.Attempts(1))}}
		engines, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{e.kind(grains.OnTask(errand, e.attempt, e.receive))})
		if err != nil {
			t.Fatal(err)
		}
		rt, err := actors.New(actors.Config{Store: e.store, Kinds: engines, Leased: true, Clock: func() time.Duration { return 0 }})
		if err != nil {
			t.Fatal(err)
		}
		if err := rt.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		e.rig = &rig{t, rt}
		defer e.stop()
		for epoch := uint64(1); epoch <= 12; epoch++ {
			if _, err := e.store.Raise(t.Context(), []storage.Raise{{Epoch: epoch}}); err != nil {
				t.Fatal(err)
			}
			rt.Serve(actors.Lease{Epoch: epoch, Until: time.Hour})
			if epoch == 1 {
				e.run("k", "start")
			}
			a := e.wantAttempt(int(epoch))
			if err := rt.Drain(t.Context(), 0, epoch); err != nil {
				t.Fatal(err)
			}
			rt.Revoke(0, epoch)
			synctest.Wait()
			if a.Err() == nil {
				t.Fatal("the attempt's context outlived the lease")
			}
		}
	})
}

func TestStopAbandonsTask(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, nil)
		e.run("k", "start deaf")
		e.wantAttempt(1)
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		if err := e.rt.Stop(ctx); err != nil {
			t.Errorf("the node did not stop in time: %v", err)
		}
		e.open(t)
		e.wantAttempt(2)
	})
}

// TestResultIsStored checks that a task does not run again if the handler of its result fails or has
// to wait.
func TestResultIsStored(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "the handler fails", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, nil)
		e.onResult(func(*grains.Turn) error { return errClosedToday })
		e.run("k", "start")
		e.wantAttempt(1).returns("out", nil)
		e.wantStatus("failed")
		e.crash()
		e.onResult(nil)
		bubble.Pass(2 * time.Second)
		e.wantNoAttempt()
		e.wantResults("out")
	})
	bubble.Subtest(t, "the grain is busy", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, nil)
		e.run("k", "start")
		a := e.wantAttempt(1)
		go linger.Call(t.Context(), e, "k", "") //nolint:errcheck // the result does not matter
		synctest.Wait()
		wrote := make(chan error, 1)
		go func() { _, err := act.Call(a, a, "k", "write"); wrote <- err }()
		synctest.Wait()
		e.release <- struct{}{}
		if err := <-wrote; err != nil {
			t.Errorf("the task's write to its busy grain failed: %v", err)
		}
		go linger.Call(t.Context(), e, "k", "") //nolint:errcheck // as above
		synctest.Wait()
		a.returns("out", nil)
		e.wantResults()
		e.release <- struct{}{}
		e.wantResults("out")
	})
}

// TestWaitingResults checks that a grain can receive results that are large or many, even if each
// result starts further tasks.
func TestWaitingResults(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct{ tasks, bytes int }{"many": {1100, 1}, "large": {17, 1<<20 - 2}} {
		bubble.Subtest(t, name, func(t *testing.T) {
			e := newErrands(t, actors.Config{}, steps{"fill": func(t *grains.Turn) error {
				for range row.tasks {
					errand.Start(t, "in")
				}
				return nil
			}})
			e.onResult(func(*grains.Turn) error { return errBroken })
			e.run("k", "fill")
			reply := strings.Repeat("x", row.bytes)
			for _, a := range e.started() {
				a.end <- func() (string, error) { return reply, nil }
			}
			synctest.Wait()
			if row.bytes > 1 {
				e.run("k", "start")
				e.wantNoAttempt()
			}
			e.onResult(func(t *grains.Turn) error {
				errand.Start(t, "in", grains.After(time.Hour))
				errand.Start(t, "in", grains.After(time.Hour))
				return nil
			})
			bubble.Pass(6 * time.Second)
			if len(e.results) != row.tasks {
				t.Errorf("the grain has received %d of %d results", len(e.results), row.tasks)
			}
			if row.bytes > 1 {
				e.wantAttempt(1)
			}
		})
	}
}

func TestUnreadableTasksDoNotStarveOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{TaskLimit: 1}, steps{"start": starts("in")})
		e.pause()
		e.run("broken", slices.Repeat([]string{"start"}, 200)...)
		e.run("k", "start")
		e.stop()
		e.store.OnScan(func(scan faultstore.Scan) error {
			if strings.HasSuffix(string(scan.From), "broken") { // that grain's inbox
				time.Sleep(100 * time.Millisecond)
				return errBroken
			}
			return scan.Do()
		})
		e.open(t)
		e.resume()
		bubble.Pass(25 * time.Second)
		e.wantAttempt(1)
	})
}

// TestTaskLimit checks that waiting tasks are not in memory. The tasks of each shard must start in
// order, and the shards must take turns.
func TestTaskLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{Store: memory.New(2), TaskLimit: 2, ResidentLimit: 20}, nil)
		many, few := keysOfShard(0, 2, 300), keysOfShard(1, 2, 3)
		for _, key := range slices.Concat(many, few) {
			if _, err := act.Call(t.Context(), e, key, "start"); err != nil {
				t.Fatal(err)
			}
		}
		if n := e.rt.Activity(t.Context()).GetGrains(); n > 40 {
			t.Errorf("%d grains and messages are in memory while 301 tasks wait", n)
		}
		var order []string
		for running := e.started(); len(running) > 0; running = append(running[1:], e.started()...) {
			if len(running) > 2 {
				t.Fatalf("%d attempts are running, limit 2", len(running))
			}
			order = append(order, running[0].Key())
			running[0].returns("", nil)
		}
		if len(e.results) != 303 || slices.Index(order, few[2]) > 8 {
			t.Errorf("%d of 303 tasks have ended, and the last task of the second shard was number %d", len(e.results), slices.Index(order, few[2]))
		}
		if order = slices.DeleteFunc(order, func(key string) bool { return slices.Contains(few, key) }); !slices.Equal(order[2:], many[2:]) {
			t.Errorf("the tasks of the first shard started in the order %v", order)
		}
		e.wantNoRecords()
	})
}

func TestPauseHoldsTasks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"another": starts("in")})
		e.run("k", "start")
		a := e.wantAttempt(1)
		e.pause()
		e.run("k", "another")
		e.wantStatus("running", "paused")
		a.returns("out", nil)
		bubble.Pass(time.Minute)
		e.wantNoAttempt()
		e.wantResults()
		e.resume()
		bubble.Pass(200 * time.Millisecond)
		e.wantAttempt(1)
		e.wantResults("out")

		e.cfg.Paused = true
		e.restart()
		bubble.Pass(time.Minute)
		e.wantNoAttempt()
		e.resume()
		e.wantAttempt(2)
	})
}

func TestDelayedTaskCanBeRetried(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"start": starts("in", grains.After(time.Minute))})
		e.run("k", "start")
		bubble.Pass(time.Minute - time.Millisecond)
		e.wantNoAttempt()
		e.wantStatus("waiting")
		bubble.Pass(200 * time.Millisecond)
		for number := 1; number <= 3; number++ {
			e.wantAttempt(number).returns("", errBroken)
			e.wantStatus("failed")
			if err := e.command(invoke.GrainRetry, "k"); err != nil {
				t.Fatal(err)
			}
		}
		a := e.wantAttempt(4)
		e.checkTroubles("after three failures", 0, 1)
		a.returns("out", nil)
		e.checkTroubles("after the task has ended", 0, 0)
	})
}

func TestTaskWaitsForItsProgram(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"start": starts("in", grains.Attempts(1))})
		e.run("k", "start")
		e.wantAttempt(1)
		e.unbound = true
		e.restart()
		bubble.Pass(time.Minute)
		e.wantNoAttempt()
		if _, err := act.Call(t.Context(), e, "k", "start"); err == nil || !strings.Contains(err.Error(), "has not bound that task") {
			t.Errorf("starting a task that the kind lacks returned %v", err)
		}
		e.unbound = false
		e.restart()
		bubble.Pass(6 * time.Second)
		e.wantAttempt(2)
	})
}

func TestTaskOnMemoryStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := &errands{steps: steps{"start": starts("in")}}
		e.rig = newRigWith(t, actors.Config{Store: newStore(), TaskLimit: 1}, e.kind(grains.OnTask(errand, e.attempt, e.receive)))
		e.run("k", "start", "start")
		e.wantAttempt(1).returns("first", nil)
		bubble.Pass(100 * time.Millisecond) // the second task is read from the store
		e.wantAttempt(1).returns("second", nil)
		bubble.Pass(2 * time.Second)
		e.wantNoAttempt()
		e.wantResults("first", "second")
	})
}

func TestInvalidBackgroundWork(t *testing.T) {
	t.Parallel()
	name, minutely := grains.Named("x"), grains.Every(time.Minute)
	rows := steps{
		"invalid timeout 0s":                 starts("", grains.Timeout(0)),
		"invalid timeout 8761h":              starts("", grains.Timeout(grains.MaxTaskTimeout+time.Hour)),
		"invalid number of attempts 0":       starts("", grains.Attempts(0)),
		"a task cannot be periodic":          starts("", name, minutely),
		"more than one After or At":          starts("", grains.After(0), grains.After(0)),
		"more than 1 MiB":                    starts(strings.Repeat("x", 1<<20)),
		"apply only to tasks":                sends("", grains.Attempts(1)),
		"needs a name":                       sends("", minutely),
		"more than one Every or Cron":        sends("", name, minutely, grains.Cron("@daily", time.UTC)),
		"1ms":                                sends("", name, grains.Every(time.Millisecond-1)),
		"61 * * * *":                         sends("", name, grains.Cron("61 * * * *", time.UTC)),
		"time zone":                          sends("", name, grains.Cron("@daily", nil)),
		"a periodic reminder only to itself": func(t *grains.Turn) error { act.Send(t, "other", "", name, minutely); return nil },
		"has not bound that method": func(t *grains.Turn) error {
			grains.Write[int, int]("Script", "Absent").Send(t, t.Key(), 0, name, minutely)
			return nil
		},
		"has not bound that task": func(t *grains.Turn) error { grains.NewTask[string, string]("Other", "Errand").Start(t, ""); return nil },
	}
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, rows)
		for want := range rows {
			reason := failure.HandlerFailed
			if want == "61 * * * *" || want == "time zone" { // the arguments of Cron
				reason = failure.InvalidField
			}
			if _, err := act.Call(t.Context(), e, "k", want); !errors.Is(err, reason) || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %v with %q", err, reason, want)
			}
		}
		e.wantNoRecords()
	})
	e := new(errands)
	for want, part := range map[string]grains.Part[int]{
		"two tasks named Errand": grains.OnTask(errand, e.attempt, e.receive),
		"the handler is nil":     grains.OnTask(grains.NewTask[string, string]("Script", "Nil"), nil, e.receive),
		"for another kind":       grains.OnTask(grains.NewTask[string, string]("Other", "Foreign"), e.attempt, e.receive),
	} {
		if _, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{e.kind(grains.OnTask(errand, e.attempt, e.receive), part)}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
