package actors_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/storage/memory"
)

// An adder increments counters through one of the paths that an operation can take.
type adder struct {
	name string
	add  func(t *testing.T, r *rig) func(keys []string) error
}

var adders = []adder{
	{"calls", func(t *testing.T, r *rig) func(keys []string) error {
		t.Helper()
		return func(keys []string) (err error) {
			for _, key := range keys {
				_, e := r.counter(key).Add(t.Context(), 1)
				err = errors.Join(err, e)
			}
			return err
		}
	}},
	{"batches", batchAdder(false)},
	{"queued batches", batchAdder(true)},
}

func batchAdder(queued bool) func(t *testing.T, r *rig) func(keys []string) error {
	return func(t *testing.T, r *rig) func(keys []string) error {
		t.Helper()
		b := &batcher{rig: r, queued: queued}
		return func(keys []string) error {
			all := make([]*command, len(keys))
			for i, key := range keys {
				all[i] = commandAdd(key, 1)
			}
			return b.together(b.batch(invoke.Session{}, all), all)
		}
	}
}

// TestHotKeys checks that a frequently called key is found among many keys, even if its calls
// follow a regular pattern. The other keys are all called equally often, and none of them may be
// reported as hot.
func TestHotKeys(t *testing.T) {
	t.Parallel()
	const rounds, size, cold = 4000, 8, 3000
	for _, way := range adders {
		t.Run(way.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, memory.New(1))
				for i := range cold { // load the keys, because batches skip grains that are not resident
					if _, err := r.counter("cold-"+strconv.Itoa(i)).Add(t.Context(), 1); err != nil {
						t.Fatal(err)
					}
				}
				if _, err := r.counter("hot").Add(t.Context(), 1); err != nil {
					t.Fatal(err)
				}
				add := way.add(t, r)
				for i := range rounds {
					pass(time.Millisecond / 2) // which gives about 2,000 samples, on any machine
					keys := make([]string, size)
					for j := range keys {
						keys[j] = "cold-" + strconv.Itoa((i*size+j)%cold)
					}
					keys[0], keys[4] = "hot", "hot"
					if err := add(keys); err != nil {
						t.Fatal(err)
					}
				}
				a := r.Activity(t.Context())
				if len(a.GetHot()) == 0 || a.GetHot()[0].GetKey() != "hot" {
					t.Fatalf("the hot keys are %v", a.GetHot())
				}
				if share := a.GetHot()[0].GetOperations() / a.GetOperations(); share < 0.15 || share > 0.35 {
					t.Errorf("the share of the hot key is %.2f, want 0.25", share)
				}
				for _, k := range a.GetHot()[1:] {
					// After a burst, a single sample can stand for more than 1 % of the operations.
					if share := k.GetOperations() / a.GetOperations(); share > 0.06 {
						t.Errorf("%s stands out with %.3f of all operations", k.GetKey(), share)
					}
				}
			})
		})
	}
}

// TestWaits checks that a contended lock is listed with the number of its waiters and their
// waiting time. The lock must disappear from the list some time after the last wait.
func TestWaits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newMemory(), withLock)
		held, err := handles.NewLock(r, "busy").Acquire(t.Context(), handles.LockOptions{TTL: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := handles.NewLock(r, "free").Grant(t.Context(), handles.LockOptions{TTL: time.Hour}); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 3)
		for range 3 {
			go func() {
				lease, err := handles.NewLock(r, "busy").Acquire(t.Context(), handles.LockOptions{TTL: time.Hour})
				if err == nil {
					err = lease.Release(t.Context())
				}
				ended <- err
			}()
			synctest.Wait()
			time.Sleep(time.Minute)
		}
		a := r.Activity(t.Context())
		if len(a.GetWaits()) != 1 || a.GetWaiting() != 3 {
			t.Fatalf("%d calls wait, at %v", a.GetWaiting(), a.GetWaits())
		}
		if w := a.GetWaits()[0]; w.GetKey() != "busy" || w.GetKind() != "lock" || w.GetWaiting() != 3 || math.Abs(w.GetLongest()-180) > 1 {
			t.Errorf("it is %v", w)
		}
		if err := errors.Join(held.Release(t.Context()), <-ended, <-ended, <-ended); err != nil {
			t.Fatal(err)
		}
		if a = r.Activity(t.Context()); a.GetWaiting() != 0 || len(a.GetWaits()) != 1 || a.GetWaits()[0].GetWaiting() != 0 || a.GetWaits()[0].GetAverage() < 1 {
			t.Errorf("afterwards there is %v", a.GetWaits())
		}
		time.Sleep(10 * time.Minute)
		if a = r.Activity(t.Context()); len(a.GetWaits()) != 0 {
			t.Errorf("much later there is %v", a.GetWaits())
		}
	})
}

// TestHistory checks that the last hour is kept as points of 10 seconds each, with counts of
// operations and failures.
func TestHistory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, memory.New(1), withProbe(probe{}))
		began := time.Now()
		time.Sleep(5 * time.Second)
		for i := range 400 {
			for range 5 {
				if _, err := r.probe(t.Context(), "p", "add", ""); err != nil {
					t.Fatal(err)
				}
			}
			if i == 390 {
				if _, err := r.probe(t.Context(), "p", "panic", ""); !errors.Is(err, failure.HandlerFailed) {
					t.Fatal(err)
				}
				r.CountFailure(invoke.GrainWrite, failure.HandlerFailed)
			}
			time.Sleep(10 * time.Second)
		}
		points := r.Activity(t.Context()).GetPoints()
		if len(points) != 360 {
			t.Fatalf("there are %d points", len(points))
		}
		panicked := began.Add(391 * 10 * time.Second).UnixMilli()
		for i, p := range points {
			wrong := i > 0 && p.GetAtMs() != points[i-1].GetAtMs()+10_000
			if p.GetAtMs() == panicked {
				wrong = wrong || p.GetOperations() != 6 || p.GetFailed()["HANDLER_FAILED"] != 1 || p.GetDefects() != 1
			} else {
				wrong = wrong || p.GetOperations() != 5 || len(p.GetFailed()) != 0 || p.GetDefects() != 0
			}
			if wrong {
				t.Errorf("point %d is %v", i, p)
			}
		}
	})
}

// BenchmarkActivity compares operations with and without sampling. Even without sampling, each
// call still draws its pseudorandom number.
func BenchmarkActivity(b *testing.B) {
	for _, samples := range []bool{false, true} {
		b.Run(fmt.Sprint("samples=", samples), func(b *testing.B) {
			r := newRig(b, memory.New(256), func(c *actors.Config) {
				if !samples {
					actors.SweepSeldom(c)
				}
			})
			if !samples {
				r.TakeNoSamples()
			}
			keys := make([]string, 1000)
			for i := range keys {
				keys[i] = "counter:" + strconv.Itoa(i)
			}
			ctx := context.Background()
			spread(b, 8, func(caller, i int) {
				if _, err := r.counter(keys[(caller*7919+i*31)%len(keys)]).Add(ctx, 1); err != nil {
					b.Error(err)
				}
			})
		})
	}
}

// spread runs fn b.N times in total, from several concurrent callers. It passes each caller's
// index to fn.
func spread(b *testing.B, callers int, fn func(caller, i int)) {
	b.Helper()
	b.ReportAllocs()
	b.ResetTimer()
	var wg sync.WaitGroup
	for caller := range callers {
		n := b.N / callers
		if caller < b.N%callers {
			n++
		}
		wg.Go(func() {
			for i := range n {
				fn(caller, i)
			}
		})
	}
	wg.Wait()
}
