package grains_test

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/storage"
)

var slowly = grains.Write[string, int64]("Waiting", "Slowly")

// A step is one run of a slow handler. The handler returns when the test tells it to.
type step struct {
	turn *grains.SlowTurn
	in   string
	end  chan error
}

func slow(steps chan<- *step) grains.Part[waiting] {
	return grains.OnWrite(slowly, func(s *waiting, t *grains.SlowTurn, in string) (int64, error) {
		now := &step{turn: t, in: in, end: make(chan error)}
		steps <- now
		if err := <-now.end; err != nil {
			return 0, err
		}
		s.Balance += 100
		s.Notes = append(s.Notes, in)
		return s.Balance, nil
	})
}

var money = grains.Read[string, int64]("Waiting", "Money")

func onMoney() grains.Part[waiting] {
	return grains.OnRead(money, func(s *waiting, _ *grains.View, _ string) (int64, error) { return s.Balance, nil })
}

// TestSlowHandlerLetsOthersGoOn checks that writes to the handler's grain wait, reads see the
// previous state, and other grains are not affected.
func TestSlowHandlerLetsOthersGoOn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		steps := make(chan *step)
		r := newRig(t, newStore(), waits(nil, slow(steps), onMoney()))
		if n, err := give.Call(t.Context(), r, "alice", 5); n != 5 || err != nil {
			t.Fatal(n, err)
		}
		answers := make(chan int64, 2)
		call := func(run func(context.Context) (int64, error)) {
			go func() {
				n, err := run(t.Context())
				if err != nil {
					t.Error(err)
				}
				answers <- n
			}()
		}
		call(func(ctx context.Context) (int64, error) { return slowly.Call(ctx, r, "alice", "tea") })
		now := <-steps
		call(func(ctx context.Context) (int64, error) { return give.Call(ctx, r, "alice", 1) })
		synctest.Wait()
		if n, err := money.Call(t.Context(), r, "alice", ""); n != 5 || err != nil {
			t.Errorf("a read meanwhile: %d, %v", n, err)
		}
		if n, err := give.Call(t.Context(), r, "bob", 7); n != 7 || err != nil {
			t.Errorf("another grain: %d, %v", n, err)
		}
		if len(answers) > 0 {
			t.Errorf("a write did not wait: %d", <-answers)
		}
		close(now.end)
		if first, second := <-answers, <-answers; first+second != 105+106 {
			t.Errorf("the answers are %d and %d", first, second)
		}
	})
}

// TestSlowHandlerFails checks that a failing slow handler rolls back only its own changes.
func TestSlowHandlerFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		steps := make(chan *step, 1)
		r := newRig(t, newStore(), waits(nil, slow(steps)))
		if n, err := give.Call(t.Context(), r, "alice", 5); n != 5 || err != nil {
			t.Fatal(n, err)
		}
		go func() { (<-steps).end <- errors.New("no card") }()
		if _, err := slowly.Call(t.Context(), r, "alice", "tea"); err == nil {
			t.Error("no error")
		}
		if n, err := give.Call(t.Context(), r, "alice", 1); n != 6 || err != nil {
			t.Error(n, err)
		}
	})
}

// TestSlowHandlerIsAContext checks that a SlowTurn is done at the caller's deadline, and after
// SlowLimit at the latest.
func TestSlowHandlerIsAContext(t *testing.T) {
	t.Parallel()
	for _, row := range []struct{ asks, gets time.Duration }{{3 * time.Second, 3 * time.Second}, {0, grains.SlowLimit}, {time.Hour, grains.SlowLimit}} {
		synctest.Test(t, func(t *testing.T) {
			steps := make(chan *step, 1)
			r := newRig(t, newStore(), waits(nil, slow(steps), onMoney()))
			ctx := t.Context()
			if row.asks > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, row.asks)
				defer cancel()
			}
			began := time.Now()
			ended := make(chan error, 1)
			go func() { _, err := slowly.Call(ctx, r, "alice", "tea"); ended <- err }()
			now := <-steps
			if until, ok := now.turn.Deadline(); !ok || until.Sub(began) != row.gets {
				t.Errorf("%v: the handler has %v", row.asks, until.Sub(began))
			}
			below, cancel := context.WithCancel(now.turn)
			defer cancel()
			<-below.Done()
			if took := time.Since(began); took != row.gets || !errors.Is(now.turn.Err(), context.DeadlineExceeded) {
				t.Errorf("%v: ended after %v, %v", row.asks, took, now.turn.Err())
			}
			close(now.end) // the handler returns in time, so its changes are applied
			if err := <-ended; err != nil && row.gets != row.asks {
				t.Errorf("%v: %v", row.asks, err)
			}
			synctest.Wait()
			if n, err := money.Call(t.Context(), r, "alice", ""); n != 100 || err != nil {
				t.Errorf("%v: %d, %v", row.asks, n, err)
			}
		})
	}
}

// TestSlowHandlerIsGivenUp checks that a slow handler is abandoned 5 s after its context is done.
func TestSlowHandlerIsGivenUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		steps, log := make(chan *step, 1), new(bytes.Buffer)
		r := newLoggedRig(t, log, waits(nil, slow(steps)))
		began, ended := time.Now(), make(chan error, 1)
		go func() { _, err := slowly.Call(t.Context(), r, "alice", "tea"); ended <- err }()
		now := <-steps
		if n, err := give.Call(t.Context(), r, "alice", 1); n != 1 || err != nil {
			t.Errorf("the next write: %d, %v", n, err)
		}
		if took := time.Since(began); took < 35*time.Second || took > 36*time.Second {
			t.Errorf("it waited for %v", took)
		}
		if err := <-ended; !errors.Is(err, failure.HandlerFailed) {
			t.Error(err)
		}
		if want := "Waiting/Slowly is still running 5s after its context ended; alice continues without it, and its result is dropped"; strings.Count(log.String(), want) != 1 {
			t.Errorf("the log does not have %q once: %s", want, log)
		}
		close(now.end)
		synctest.Wait()
		if n, err := give.Call(t.Context(), r, "alice", 1); n != 2 || err != nil {
			t.Errorf("behind the end of the handler: %d, %v", n, err)
		}
	})
}

// TestSlowHandlerOfANodeThatCloses checks that the handler's context is canceled, and that the
// handler delays the shutdown by at most a second.
func TestSlowHandlerOfANodeThatCloses(t *testing.T) {
	t.Parallel()
	for _, obeys := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			steps, store := make(chan *step, 1), newStore()
			r := newRig(t, store, waits(nil, slow(steps), onMoney()))
			ended, waited := make(chan error, 1), make(chan error, 1)
			go func() { _, err := slowly.Call(t.Context(), r, "alice", "tea"); ended <- err }()
			now := <-steps
			go func() { _, err := give.Call(t.Context(), r, "alice", 1); waited <- err }()
			synctest.Wait()
			began := time.Now()
			go func() {
				<-now.turn.Done()
				if obeys {
					close(now.end)
				}
			}()
			r.stop()
			if took := time.Since(began); took > 2*time.Second || obeys && took > time.Second {
				t.Errorf("the end took %v", took)
			}
			if err := <-waited; !errors.Is(err, failure.Stopping) {
				t.Errorf("a write that waited: %v", err)
			}
			if err := <-ended; (err == nil) != obeys {
				t.Errorf("its call: %v", err)
			}
			if !obeys {
				close(now.end)
			}
			next := newRig(t, store, waits(nil, slow(steps), onMoney()))
			want := int64(0)
			if obeys {
				want = 100
			}
			if n, err := money.Call(t.Context(), next, "alice", ""); n != want || err != nil {
				t.Errorf("stored: %d, %v; want %d", n, err, want)
			}
		})
	}
}

// TestSlowHandlerPanics checks that if a slow handler panics or exits its goroutine, only its own
// call fails.
func TestSlowHandlerPanics(t *testing.T) {
	t.Parallel()
	explode := grains.Write[string, string]("Waiting", "Explode")
	log := new(bytes.Buffer)
	r := newLoggedRig(t, log, waits(nil, grains.OnWrite(explode, func(s *waiting, _ *grains.SlowTurn, how string) (string, error) {
		s.Balance = -1
		if how == "panic" {
			panic("a defect")
		}
		runtime.Goexit()
		return "", nil
	})))
	for _, how := range []string{"panic", "exit"} {
		if _, err := explode.Call(t.Context(), r, "alice", how); !errors.Is(err, failure.HandlerFailed) || !strings.Contains(err.Error(), "Waiting/Explode") {
			t.Errorf("%s: %v", how, err)
		}
	}
	if n, err := give.Call(t.Context(), r, "alice", 1); n != 1 || err != nil {
		t.Error(n, err)
	}
	if got := log.String(); !strings.Contains(got, "a defect") || !strings.Contains(got, "TestSlowHandlerPanics") {
		t.Errorf("the log has no stack: %s", got)
	}
}

// TestSlowHandlerRunsOnce checks that a retry does not start a second run while the handler is
// running, and that every run has the same ID.
func TestSlowHandlerRunsOnce(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"session", "key"} {
		synctest.Test(t, func(t *testing.T) {
			steps, store := make(chan *step, 1), durableStore()
			kind := waits(nil, slow(steps))
			b := &batched{rig: newRig(t, store, kind)}
			opened := make(chan string, 1)
			b.rt.OpenSession(0, func(id string, _ uint64, _ error) { opened <- id })
			b.session.ID = <-opened
			call := func(b *batched) (string, error) {
				if way == "key" {
					return b.raw("Waiting", "Slowly", "alice", "order-17", 0, `"tea"`)
				}
				return b.waiting(1, command("alice", "Slowly", `"tea"`))
			}
			var all sync.WaitGroup
			var failed atomic.Int32
			for range 3 {
				all.Go(func() {
					if got, err := call(b); errors.Is(err, failure.HandlerFailed) {
						failed.Add(1)
					} else if got != "100" || err != nil {
						t.Errorf("%s: %s, %v", way, got, err)
					}
				})
			}
			first := <-steps
			id := first.turn.ID()
			synctest.Wait()
			first.end <- errors.New("no") // not a refusal, so the next retry runs the handler again
			second := <-steps
			if second.turn.ID() != id {
				t.Errorf("%s: another ID", way)
			}
			close(second.end)
			all.Wait()
			if failed.Load() != 1 {
				t.Errorf("%s: %d calls failed", way, failed.Load())
			}
		})
	}
}

// TestSlowHandlerSeesWhatIsDurable checks that a slow handler sees only durable state, so that
// nothing that the handler reveals to other systems can be rolled back.
func TestSlowHandlerSeesWhatIsDurable(t *testing.T) {
	t.Parallel()
	for status, want := range map[storage.Status]int64{storage.Done: 105, storage.Refused: 100} {
		synctest.Test(t, func(t *testing.T) {
			steps, commits := make(chan *step, 1), make(chan storage.Status)
			store := ruledStore(func() storage.Status { return <-commits })
			r := newRig(t, store, waits(nil, slow(steps)))
			given, ended := make(chan error, 1), make(chan int64, 1)
			go func() { _, err := give.Call(t.Context(), r, "alice", 5); given <- err }()
			synctest.Wait()
			go func() {
				n, err := slowly.Call(t.Context(), r, "alice", "tea")
				if err != nil {
					t.Error(err)
				}
				ended <- n
			}()
			synctest.Wait()
			if len(steps) > 0 {
				t.Fatal("the handler has begun before what it sees was durable")
			}
			commits <- status
			if err := <-given; (err == nil) != (status == storage.Done) {
				t.Error(err)
			}
			now := <-steps
			close(now.end)
			commits <- storage.Done
			if n := <-ended; n != want {
				t.Errorf("%d, want %d", n, want)
			}
			close(commits) // a closed channel yields the zero value, which is Done
		})
	}
}

// TestSlowHandlerBeginsAnew checks that the handler runs again, for the same call, if the shard
// reloads its states.
func TestSlowHandlerBeginsAnew(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		steps, lost := make(chan *step, 1), false
		store := ruledStore(func() storage.Status {
			if lost {
				lost = false
				return storage.Unclear
			}
			return storage.Done
		})
		r := newRig(t, store, waits(nil, slow(steps)))
		ended := make(chan int64, 1)
		go func() {
			n, err := slowly.Call(t.Context(), r, "alice", "tea")
			if err != nil {
				t.Error(err)
			}
			ended <- n
		}()
		first := <-steps
		id := first.turn.ID()
		lost = true
		if _, err := give.Call(t.Context(), r, "bob", 1); !errors.Is(err, failure.OutcomeUnknown) {
			t.Fatal(err)
		}
		second := <-steps
		if first.turn.Err() == nil || second.turn.Err() != nil || second.turn.ID() != id {
			t.Errorf("the first: %v, the second: %v; IDs %s and %s", first.turn.Err(), second.turn.Err(), id, second.turn.ID())
		}
		close(first.end)
		synctest.Wait()
		close(second.end)
		if n := <-ended; n != 100 {
			t.Errorf("%d, want 100", n)
		}
	})
}

// TestSlowHandlerSends checks that no other write overtakes the handler's new state while the node
// loads the grain's messages.
func TestSlowHandlerSends(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tell, hold := grains.Write[int64, int64]("Waiting", "Tell"), make(chan struct{})
		r := newRig(t, newStore(), waits(nil, onMoney(), grains.OnWrite(tell, func(s *waiting, t *grains.SlowTurn, n int64) (int64, error) {
			<-hold
			s.Balance -= n
			give.Send(t, "bob", n)
			return s.Balance, nil
		})))
		if n, err := give.Call(t.Context(), r, "alice", 10); n != 10 || err != nil {
			t.Fatal(n, err)
		}
		var all sync.WaitGroup
		all.Go(func() {
			if n, err := tell.Call(t.Context(), r, "alice", 4); n != 6 || err != nil {
				t.Error(n, err)
			}
		})
		synctest.Wait()
		all.Go(func() {
			if n, err := give.Call(t.Context(), r, "alice", 1); n != 7 || err != nil {
				t.Error(n, err)
			}
		})
		synctest.Wait()
		close(hold)
		all.Wait()
		synctest.Wait()
		if n, err := money.Call(t.Context(), r, "bob", ""); n != 4 || err != nil {
			t.Errorf("bob has %d, %v", n, err)
		}
	})
}
