package grains_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// TestTimerDeletedDuringSweep checks that a message gets a stored timer even if a sweep reports an
// older timer with the same due time. A commit has deleted the older timer since the sweep read
// it. Without a stored timer, the message would not run after a crash.
func TestTimerDeletedDuringSweep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		due := time.Now().Add(time.Second)
		var crashed atomic.Bool
		remind := grains.Write[bool, int]("Diary", "Remind")
		kind := grains.New("Diary",
			grains.OnWrite(remind, func(_ *diary, t *grains.Turn, set bool) (int, error) {
				if set {
					muse.Send(t, t.Key(), "reminded", grains.At(due), grains.Named("reminder"))
				} else {
					t.Cancel("reminder")
				}
				return 0, nil
			}),
			grains.OnWrite(muse, func(d *diary, t *grains.SlowTurn, entry string) (int, error) {
				if !crashed.Load() {
					<-t.Done()
					return 0, t.Err()
				}
				d.Entries = append(d.Entries, entry)
				return 0, nil
			}),
			grains.OnRead(entries, func(d *diary, _ *grains.View, _ string) ([]string, error) { return d.Entries, nil }))
		store := durableStore()
		r := newRig(t, store, kind)
		call := func(key string, set bool) {
			if _, err := remind.Call(t.Context(), r, key, set); err != nil {
				t.Error(err)
			}
		}

		call("alice", true)
		bubble.Pass(500 * time.Millisecond) // The activation's first sweep finds nothing.
		deliverTimers := make(chan struct{})
		store.OnScan(func(scan faultstore.Scan) error {
			err := scan.Do()
			if string(scan.From) == "t" { // the table of timers
				<-deliverTimers
			}
			return err
		})
		bubble.Pass(time.Second) // A sweep reads the timer.
		call("alice", false)     // A commit deletes the timer.

		// Bob's commit is in flight, so the sweep's result and the new reminder share the next
		// commit.
		commit := store.HoldCommits()
		var calls sync.WaitGroup
		calls.Go(func() { call("bob", false) })
		synctest.Wait()
		close(deliverTimers)
		synctest.Wait()
		calls.Go(func() { call("alice", true) })
		synctest.Wait()
		commit()
		calls.Wait()
		synctest.Wait()

		crashed.Store(true)
		r.rt.LosePower()
		bubble.Pass(time.Minute)
		r.wantEntries("reminded")
	})
}
