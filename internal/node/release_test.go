package node_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// The first attempt takes a lock, and returns some time after its timeout. Any second attempt takes the lock and keeps it.
func TestDeferredReleaseOfATaskThatTimesOut(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		owner    string
		late     time.Duration
		attempts int
		holds    int
	}{
		"the default owner":                {attempts: 1},
		"the default owner, abandoned":     {attempts: 1, late: 8 * time.Second},
		"a named owner":                    {attempts: 1, owner: "me"},
		"a named owner that has run again": {attempts: 2, owner: "me", late: 8 * time.Second, holds: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			start, task := grains.Write[bool, bool]("Printer", "Start"), grains.NewTask[bool, bool]("Printer", "Print")
			printer := grains.New("Printer",
				grains.OnWrite(start, func(_ *int, t *grains.Turn, _ bool) (bool, error) {
					task.Start(t, true, grains.Timeout(time.Second), grains.Attempts(tt.attempts), grains.Backoff(time.Millisecond, time.Second))
					return true, nil
				}),
				grains.OnTask(task, func(t *grains.TaskTurn, _ bool) (bool, error) {
					lock, o := handles.NewLock(t, "k"), handles.LockOptions{Owner: tt.owner, TTL: time.Hour}
					if t.Attempt() > 1 {
						g, err := lock.Grant(t, o)
						return g.Held, err
					}
					lease, err := lock.Acquire(t, o)
					if err != nil {
						return false, err
					}
					defer lease.Release(t) //nolint:errcheck // the test looks at the lock
					<-t.Done()
					time.Sleep(tt.late)
					return false, t.Err()
				}, func(*int, *grains.Turn, grains.Result[bool, bool]) error { return nil }))
			synctest.Test(t, func(t *testing.T) {
				_, c := openServed(t, 1, []*grains.Kind{printer})
				if _, err := start.Call(t.Context(), c, "p", true); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Minute)
				if info, err := c.Lock("k").Get(t.Context()); err != nil || info.Holds != tt.holds {
					t.Errorf("got %+v, %v; want %d holds", info, err, tt.holds)
				}
			})
		})
	}
}

func TestDeferredReleaseOfASlowHandlerThatTimesOut(t *testing.T) {
	t.Parallel()
	work := grains.Write[bool, bool]("Printer", "Print")
	printer := grains.New("Printer", grains.OnWrite(work, func(_ *int, t *grains.SlowTurn, _ bool) (bool, error) {
		lease, err := handles.NewLock(t, "k").Acquire(t, handles.LockOptions{TTL: time.Hour})
		if err != nil {
			return false, err
		}
		defer lease.Release(t) //nolint:errcheck // the test looks at the lock
		<-t.Done()
		return true, nil
	}))
	synctest.Test(t, func(t *testing.T) {
		_, c := openServed(t, 1, []*grains.Kind{printer})
		if _, err := work.Call(t.Context(), c, "p", true); err != nil {
			t.Fatal(err)
		}
		if info, err := c.Lock("k").Get(t.Context()); err != nil || info.Holds != 0 {
			t.Errorf("got %+v, %v; want a free lock", info, err)
		}
	})
}
