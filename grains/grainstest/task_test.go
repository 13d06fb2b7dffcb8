package grainstest_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// TestTasksRunTwice uses a protobuf kind, and crashes at each commit. It checks that the task's
// function succeeds twice, while its write and its result take effect once.
func TestTasksRunTwice(t *testing.T) {
	t.Parallel()
	type number = wrapperspb.Int64Value
	var (
		double  = grains.NewTask[*number, *number]("test.Sum", "Double")
		start   = grains.Write[*number, *number]("test.Sum", "Start")
		add     = grains.Write[*number, *number]("test.Sum", "Add")
		results = grains.NewTable[string, *number]("test.Sum", "results")
	)
	for commit := range 6 {
		var (
			mu       sync.Mutex
			attempts []int
		)
		w := grainstest.New(t, grains.New("test.Sum",
			grains.OnWrite(start, func(sum *number, t *grains.Turn, in *number) (*number, error) {
				double.Start(t, in, grains.Attempts(1))
				return sum, nil
			}),
			grains.OnWrite(add, func(sum *number, _ *grains.Turn, in *number) (*number, error) {
				sum.Value += in.GetValue()
				return sum, nil
			}),
			grains.OnTask(double, func(t *grains.TaskTurn, in *number) (*number, error) {
				mu.Lock()
				attempts = append(attempts, t.Attempt())
				mu.Unlock()
				_, err := add.Call(t, t, t.Key(), wrapperspb.Int64(1))
				if err != nil {
					<-t.Done() // only a crash makes the write fail
				}
				return wrapperspb.Int64(2 * in.GetValue()), err
			}, func(sum *number, t *grains.Turn, r grains.Result[*number, *number]) error {
				results.Put(t, r.ID, r.Reply) // makes the handler run again, off the shard
				sum.Value += r.Reply.GetValue()
				return r.Err
			})).Keeps(results))
		w.CrashAt(commit)
		for range 2 {
			_, _ = start.IdempotencyKey("once").Call(t.Context(), w, "k", wrapperspb.Int64(50))
		}
		w.Settle()
		w.CrashAt(0)
		w.Settle()
		if sum, err := add.Call(t.Context(), w, "k", wrapperspb.Int64(0)); sum.GetValue() != 101 || err != nil {
			t.Errorf("crash at commit %d: the sum is %v, %v; want 101", commit, sum, err)
		}
		mu.Lock()
		slices.Sort(attempts)
		if len(attempts) < 2 || len(slices.Compact(slices.Clone(attempts))) != len(attempts) {
			t.Errorf("crash at commit %d: the attempts had the numbers %v, want at least two and no repeats", commit, attempts)
		}
		mu.Unlock()
	}
}

// TestTaskTimesOutInVirtualTime runs in a synctest bubble, because Advance would otherwise spend
// real time waiting for the blocked attempt.
func TestTaskTimesOutInVirtualTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var (
			wait  = grains.NewTask[int, int]("Waiter", "Wait")
			start = grains.Write[int, int]("Waiter", "Start")
			ended []error
		)
		w := grainstest.New(t, grains.New("Waiter",
			grains.OnWrite(start, func(_ *int, t *grains.Turn, _ int) (int, error) {
				wait.Start(t, 0, grains.Timeout(time.Hour), grains.Attempts(2))
				return 0, nil
			}),
			grains.OnTask(wait, func(t *grains.TaskTurn, _ int) (int, error) {
				<-t.Done()
				ended = append(ended, t.Err())
				return 0, t.Err()
			}, func(_ *int, _ *grains.Turn, r grains.Result[int, int]) error {
				ended = append(ended, r.Err)
				return nil
			})))
		began := time.Now()
		if _, err := start.Call(t.Context(), w, "k", 0); err != nil {
			t.Fatal(err)
		}
		w.Advance(59 * time.Minute)
		if len(ended) != 0 {
			t.Fatalf("the attempt ended early: %v", ended)
		}
		w.Advance(62 * time.Minute)
		if len(ended) != 3 || !errors.Is(ended[1], context.DeadlineExceeded) || !errors.Is(ended[2], failure.DeadlineExceeded) || time.Since(began) > 10*time.Second {
			t.Errorf("after %v of the test's time, the attempts and the task have ended with %v", time.Since(began), ended)
		}
	})
}

// TestSettleWaitsForAnAttemptThatComputes stands for a busy machine, on which any attempt can take seconds.
func TestSettleWaitsForAnAttemptThatComputes(t *testing.T) {
	t.Parallel()
	var (
		work  = grains.NewTask[int, int]("Worker", "Work")
		start = grains.Write[int, int]("Worker", "Start")
		ended []string
	)
	w := grainstest.New(t, grains.New("Worker",
		grains.OnWrite(start, func(_ *int, t *grains.Turn, _ int) (int, error) {
			work.Start(t, 0)
			return 0, nil
		}),
		grains.OnTask(work, func(t *grains.TaskTurn, _ int) (int, error) {
			if t.Key() == "blocks" {
				<-t.Done()
			}
			for began := time.Now(); t.Err() == nil && t.Attempt() == 1 && time.Since(began) < 2500*time.Millisecond; {
				runtime.Gosched()
			}
			return 0, t.Err()
		}, func(_ *int, t *grains.Turn, _ grains.Result[int, int]) error {
			ended = append(ended, t.Key())
			return nil
		})))
	for _, key := range []string{"blocks", "computes"} {
		if _, err := start.Call(t.Context(), w, key, 0); err != nil {
			t.Fatal(err)
		}
	}
	w.Settle()
	if !slices.Equal(ended, []string{"computes"}) {
		t.Errorf("the tasks of %q have ended, want only the one that computes", ended)
	}
}

// TestCronAcrossDaylightSavingTime runs a daily reminder for a year, at a time of day that is skipped
// on one day and repeated on another.
func TestCronAcrossDaylightSavingTime(t *testing.T) {
	t.Parallel()
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Skip(err)
	}
	var (
		set  = grains.Write[int, int]("Nightly", "Set")
		tick = grains.Write[int, int]("Nightly", "Tick")
		days = make(map[string]int)
	)
	w := grainstest.New(t, grains.New("Nightly",
		grains.OnWrite(set, func(_ *int, t *grains.Turn, _ int) (int, error) {
			tick.Send(t, t.Key(), 0, grains.Named("nightly"), grains.Cron("30 2 * * *", berlin))
			return 0, nil
		}),
		grains.OnWrite(tick, func(_ *int, turn *grains.Turn, _ int) (int, error) {
			due := turn.Due().In(berlin)
			days[due.Format(time.DateOnly)]++
			if !turn.Now().Equal(due) || !slices.Contains([]string{"02:30", "03:00"}, due.Format("15:04")) {
				t.Errorf("the tick for %v ran at %v", due, turn.Now())
			}
			return 0, nil
		})))
	if _, err := set.Call(t.Context(), w, "k", 0); err != nil {
		t.Fatal(err)
	}
	w.Advance(370 * 24 * time.Hour)
	var repeated []string
	for day, n := range days {
		if n != 1 {
			repeated = append(repeated, fmt.Sprint(day, ": ", n))
		}
	}
	if len(days) < 369 || len(repeated) > 0 {
		t.Errorf("the reminder ran on %d of 370 days, and more than once on %v", len(days), repeated)
	}
}
