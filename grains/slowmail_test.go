package grains_test

import (
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// A diary is the state of the kind Diary. It holds the entries of its calls and messages, in the
// order of their turns.
type diary struct{ Entries []string }

var (
	muse    = grains.Write[string, int]("Diary", "Muse") // has a slow handler
	jot     = grains.Write[string, int]("Diary", "Jot")
	prompt  = grains.Write[string, int]("Diary", "Prompt") // sends the message Muse to the grain alice
	entries = grains.Read[string, []string]("Diary", "Entries")
)

func diaries(wait func(t *grains.SlowTurn, entry string) error) *grains.Kind {
	return grains.New("Diary",
		grains.OnWrite(muse, func(d *diary, t *grains.SlowTurn, entry string) (int, error) {
			d.Entries = append(d.Entries, entry)
			return 0, wait(t, entry)
		}),
		grains.OnWrite(jot, func(d *diary, _ *grains.Turn, entry string) (int, error) {
			d.Entries = append(d.Entries, entry)
			return 0, nil
		}),
		grains.OnWrite(prompt, func(_ *diary, t *grains.Turn, entry string) (int, error) {
			muse.Send(t, "alice", entry)
			return 0, nil
		}),
		grains.OnRead(entries, func(d *diary, _ *grains.View, _ string) ([]string, error) { return d.Entries, nil }))
}

func (r *rig) write(m grains.WriteMethod[string, int], key, entry string) {
	r.t.Helper()
	if _, err := m.Call(r.t.Context(), r, key, entry); err != nil {
		r.t.Errorf("%s: %v", entry, err)
	}
}

func (r *rig) wantEntries(want ...string) {
	r.t.Helper()
	if got, err := entries.Call(r.t.Context(), r, "alice", ""); !slices.Equal(got, want) || err != nil {
		r.t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func letPass(d time.Duration) { time.Sleep(d) }

// TestCallsAndMessagesKeepTheirOrder checks that calls and messages that wait for a busy grain run
// in order of arrival.
func TestCallsAndMessagesKeepTheirOrder(t *testing.T) {
	t.Parallel()
	for _, store := range []storage.Store{newStore(), durableStore()} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, store, diaries(func(*grains.SlowTurn, string) error { letPass(time.Second); return nil }))
			var want []string
			for i, m := range []grains.WriteMethod[string, int]{prompt, jot, prompt, prompt, muse, jot, prompt, muse, muse, prompt, jot} {
				want = append(want, strconv.Itoa(i))
				go r.write(m, map[bool]string{false: "alice", true: "bob"}[slices.Contains([]int{0, 2, 3, 6, 9}, i)], want[i])
				synctest.Wait()
			}
			letPass(10 * time.Second)
			r.wantEntries(want...)
		})
	}
}

// TestCallGetsPastASlowTick checks that a call is not starved by a periodic reminder whose handler
// takes longer than the reminder's period.
func TestCallGetsPastASlowTick(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		r := newRig(t, durableStore(), diaries(func(t *grains.SlowTurn, entry string) error {
			if time.Since(began) < 5*time.Second {
				muse.Send(t, t.Key(), entry, grains.At(t.Due().Add(200*time.Millisecond)), grains.Named("tick"))
			}
			letPass(250 * time.Millisecond)
			return nil
		}))
		r.write(prompt, "bob", "tick")
		letPass(2100 * time.Millisecond)
		r.write(jot, "alice", "stop")
		if took := time.Since(began) - 2100*time.Millisecond; took > 250*time.Millisecond {
			t.Errorf("the call waited for %v", took)
		}
		letPass(4 * time.Second)
	})
}

// TestInterruptionsAreNoFailures checks that a message keeps its position in the inbox, no matter
// how often the message's handler is interrupted.
func TestInterruptionsAreNoFailures(t *testing.T) {
	t.Parallel()
	for _, by := range []string{"stop", "crash", "inner call"} {
		synctest.Test(t, func(t *testing.T) {
			var runs, minutes atomic.Int64
			const interruptions = 12
			store, d := durableStore(), new(detour)
			d.instead = func(*handles.Operation, func() error) error { return failure.New(failure.Moving, "no owner") }
			cfg := actors.Config{Store: store, Invoker: d, Now: func() time.Time { return time.Now().Add(time.Duration(minutes.Load()) * time.Minute) }}
			kind := diaries(func(t *grains.SlowTurn, entry string) (err error) {
				switch {
				case entry != "first" || runs.Add(1) > interruptions:
				case by == "inner call":
					_, err = jot.Call(t, t, "carol", "")
				default:
					<-t.Done()
					err = t.Err()
				}
				return err
			})
			r := newRigWith(t, cfg, kind)
			r.write(prompt, "bob", "first")
			r.write(prompt, "bob", "second")
			for range interruptions + 1 {
				letPass(300 * time.Millisecond)
				minutes.Add(6)
				switch by {
				case "stop":
					r.stop()
					r = newRigWith(t, cfg, kind)
				case "crash":
					r.rt.LosePower()
				}
			}
			letPass(time.Second)
			r.wantEntries("first", "second")
		})
	}
}

// TestHandlerThatIgnoresItsContextFails checks that a message counts as failed if its handler is
// abandoned.
func TestHandlerThatIgnoresItsContextFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hold, began := make(chan struct{}), make(chan time.Time, 2)
		r := newRig(t, durableStore(), diaries(func(*grains.SlowTurn, string) error { began <- time.Now(); <-hold; return nil }))
		r.write(prompt, "bob", "first")
		first, second := <-began, <-began
		if pause := second.Sub(first) - 35*time.Second; pause < 400*time.Millisecond || pause > 3*time.Second {
			t.Errorf("the retry came after a pause of %v", pause)
		}
		close(hold)
		synctest.Wait()
		r.wantEntries("first")
	})
}

// TestSlowTurnIsSafeForConcurrentUse checks that no message is lost if many goroutines send
// concurrently.
func TestSlowTurnIsSafeForConcurrentUse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const goroutines, each = 10, 90
		d := newDetour(t, newStore(), func(t *grains.SlowTurn) (string, error) {
			var all sync.WaitGroup
			for range goroutines {
				all.Go(func() {
					for range each {
						for range 50 {
							t.Cancel("none")
						}
						arrive.Send(t, "bob", 1)
						_, _, _ = t.Turn.ID(), t.Due(), t.Now()
					}
				})
			}
			all.Wait()
			return "", nil
		})
		if _, err := play.Call(t.Context(), d, "alice", ""); err != nil {
			t.Error(err)
		}
		synctest.Wait()
		d.wantVisits("bob", goroutines*each)
	})
}

// TestAnswersOfAMessageOutlastOthers checks that a full idempotency table keeps the results of the
// writes that a message's handler has made, for as long as the message is pending. The results are
// dropped once the message has been applied.
func TestAnswersOfAMessageOutlastOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var minutes atomic.Int64
		var id string
		d := new(detour)
		d.rig = newRigWith(t, actors.Config{Store: newStore(), Invoker: d, Now: func() time.Time { return time.Now().Add(time.Duration(minutes.Load()) * time.Minute) }},
			travellers(), diaries(func(t *grains.SlowTurn, _ string) error {
				id = t.ID()
				if _, err := arrive.Call(t, t, "shop", 100); err != nil || minutes.Load() > 11 {
					return err
				}
				return errors.New("no card")
			}))
		d.write(prompt, "bob", "first")
		synctest.Wait()
		for i := range 10_001 {
			if i == 9_000 {
				minutes.Store(11)
			}
			if _, err := arrive.IdempotencyKey(strconv.Itoa(i)).Call(t.Context(), d, "shop", 0); err != nil {
				t.Fatal(err)
			}
		}
		minutes.Store(20)
		letPass(time.Second)
		d.wantEntries("first")
		d.wantVisits("shop", 100)
		minutes.Add(28 * 60)
		letPass(5 * time.Second)
		if _, err := arrive.IdempotencyKey(id).Call(t.Context(), d, "shop", 1); err != nil {
			t.Errorf("the key is still in use: %v", err)
		}
	})
}

// TestMessageBeforeTheOutboxIsRead checks that a message that is sent right after an activation does
// not wait for a sweep of the timers.
func TestMessageBeforeTheOutboxIsRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store, readable := faultstore.Wrap(newStore()), make(chan struct{})
		store.OnScan(func(scan faultstore.Scan) error {
			if string(scan.From) == "x" { // record.TableOutbox
				<-readable
			}
			return scan.Do()
		})
		r := newRig(t, store, diaries(func(*grains.SlowTurn, string) error { return nil }))
		r.write(prompt, "bob", "early")
		synctest.Wait()
		r.wantEntries()
		close(readable)
		synctest.Wait()
		r.wantEntries("early")
	})
}
