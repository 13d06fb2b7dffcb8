package workflow_test

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/workflow"
)

// variant runs random programs under one policy of the cache. Its steps end when the test says so.
type variant struct {
	flow   workflow.Workflow[uint64, string]
	signal workflow.Signal[int]
	gates  sync.Map // from the key of a run and the name of a step to a channel
}

var gated = workflow.NewStep[[2]string, int]("Gated").With(workflow.Retries{Timeout: 24 * time.Hour})

func (v *variant) gate(key, name string) chan int {
	c, _ := v.gates.LoadOrStore(key+" "+name, make(chan int, 1))
	return c.(chan int)
}

func (v *variant) kind(name grains.Name, cacheFrom int) *grains.Kind {
	v.flow, v.signal = workflow.New[uint64, string](name), workflow.NewSignal[int](name, "Poke")
	return v.flow.Kind(func(w *workflow.Run, seed uint64) (string, error) { return v.interpret(w, "", seed, 0, nil) },
		workflow.CacheFrom(cacheFrom), workflow.OnSignal(v.signal),
		workflow.OnStep(gated, func(a *workflow.Attempt, in [2]string) (int, error) {
			select {
			case n := <-v.gate(a.Key(), in[0]):
				if n%5 == 0 {
					return 0, rejected
				}
				return n, nil
			case <-a.Done():
				return 0, a.Err()
			}
		}))
}

// started is a future of any type, with a function that waits for it.
type started struct {
	future workflow.AnyFuture
	wait   func(*workflow.Run) string
	cancel func(*workflow.Run)
}

func track[A any](f workflow.Future[A]) started {
	return started{f, func(w *workflow.Run) string { return fmt.Sprint(f.Wait(w)) }, f.Cancel}
}

// interpret runs the program that a seed describes. All that it sees goes into its later requests and its result.
func (v *variant) interpret(w *workflow.Run, prefix string, seed uint64, depth int, futures []started) (seen string, _ error) {
	r := rand.New(rand.NewPCG(seed, 0))
	see := func(what ...any) {
		seen = fmt.Sprint(crc32.ChecksumIEEE(fmt.Append([]byte(seen), what, w.Now().UnixMilli())))
	}
	futures = slices.Clip(futures)
	pick := func() started { return futures[r.IntN(len(futures))] }
	for i := range 2 + r.IntN(24>>(2*depth)+2) {
		scope, name, inner := w.Scope(i), fmt.Sprint(prefix, i, ":"), r.Uint64()
		switch choice := r.IntN(16); {
		case choice < 4 || len(futures) == 0:
			step := gated
			if r.IntN(2) == 0 {
				step = step.Interruptible()
			}
			futures = append(futures, track(step.Go(scope, [2]string{name + "Gated", seen})))
		case choice == 4: // timers that end together would end in any order
			futures = append(futures, track(scope.Timer("timer", time.Duration(inner%100_000)*time.Millisecond)))
		case choice == 5 && depth == 0:
			see(v.signal.Wait(scope, time.Minute))
		case choice < 8 && depth < 2:
			earlier := futures
			futures = append(futures, track(workflow.Go(scope, "branch", func(w *workflow.Run) (string, error) {
				return v.interpret(w, name+"branch/", inner, depth+1, earlier)
			})))
		case choice == 8 && !strings.HasPrefix(prefix, "$undo"):
			scope.Undo("undo", func(w *workflow.Run) error {
				_, _ = v.interpret(w, "$undo/"+name+"undo/", inner, 2, nil)
				return nil
			})
		case choice == 9:
			pick().cancel(w)
		case choice == 10:
			see(workflow.First(w, pick().future, pick().future, futures[len(futures)-1].future))
		case choice == 11:
			w.Report(name + seen)
			see(scope.Since("change"))
		case choice == 12:
			see(pick().wait(w))
		default:
			see(futures[len(futures)-1].wait(w))
		}
	}
	if r.IntN(2) == 0 {
		return "", rejected.Refuse("%s", seen)
	}
	return seen, nil
}

// TestParkingEqualsReplay gives the same events to three runs of a random program. One is always parked, one is
// replayed for each event, and one is parked once it has a few records.
func TestParkingEqualsReplay(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		variants := []*variant{{}, {}, {}}
		kinds := []*grains.Kind{variants[0].kind("Replayed", math.MaxInt), variants[1].kind("Parked", 0), variants[2].kind("Mixed", 6<<10)}
		n.Deploy(kinds...)
		var parked [3]bool
		play := func(seed uint64) {
			key, r := fmt.Sprint(seed), rand.New(rand.NewPCG(seed, 1))
			event := func(v *variant) { do(t, n, v.flow.Start, key, seed) }
			for {
				for _, v := range variants {
					event(v)
				}
				synctest.Wait()
				for i, kind := range kinds {
					parked[i] = parked[i] || workflow.Cached(kind) > 0
				}
				s, pending := compare(t, n, variants, key)
				if s.Phase.Final() {
					break
				}
				value := r.IntN(100)
				switch choice := r.IntN(60); {
				case choice == 0:
					event = func(v *variant) { do(t, n, v.flow.Cancel, key, "") }
				case choice < 6:
					event = func(v *variant) { do(t, n, v.signal.WriteMethod, key, value) }
				case choice < 12 || len(pending) == 0:
					event = func(v *variant) {
						if v == variants[0] {
							n.Advance(time.Duration(value) * 300 * time.Millisecond)
						}
					}
				default:
					event = func(v *variant) { v.gate(key, pending[value%len(pending)]) <- value }
				}
			}
		}
		const twoLinger = 56866426 // cancels running steps in two branches
		play(twoLinger)
		for seed := range seeds.Each(t, 25) {
			play(seed)
		}
		if parked[0] || !parked[1] {
			t.Errorf("the variants were parked: %v; want the second, and not the first", parked)
		}
	})
}

// compare checks that the runs of a key are in the same condition. It returns their status and their pending steps.
func compare(t *testing.T, n *realNode, variants []*variant, key string) (s workflow.Status[string], pending []string) {
	t.Helper()
	var want []byte
	for i, v := range variants {
		s = insist(t, func() (workflow.Status[string], error) { return v.flow.Status.Call(t.Context(), n, key, none{}) })
		records := history(t, n, v.flow, key)
		got, _ := json.Marshal([]any{s, records})
		if i == 0 {
			want = got
		}
		if string(got) != string(want) || s.Phase == workflow.Blocked {
			t.Fatalf("run %s of variant %d is\n%s\nand the replayed run is\n%s", key, i, got, want)
		}
		for _, r := range records {
			if i == 0 && r.Type == "step" && r.Ended.IsZero() {
				pending = append(pending, r.Name)
			}
		}
	}
	return s, pending
}

// counted returns a kind whose runs do as many steps as their request says, and then sleep. It counts the calls of Do.
func counted(calls *atomic.Int64, inBranch bool) *grains.Kind {
	loop := func(w *workflow.Run, steps int) (string, error) {
		for i := range steps {
			calls.Add(1)
			_, _ = double.Do(w.Scope(i), i)
		}
		_, _ = approval.Wait(w, workflow.Forever)
		return "done", w.Sleep("month", 720*time.Hour)
	}
	return newBank().orders(func(w *workflow.Run, steps int) (string, error) {
		if inBranch {
			return workflow.Go(w, "side", func(w *workflow.Run) (string, error) { return loop(w, steps) }).Wait(w)
		}
		return loop(w, steps)
	})
}

// TestLongRunIsNotReplayed also checks that no goroutine is left, as the end of every bubble does.
func TestLongRunIsNotReplayed(t *testing.T) {
	t.Parallel()
	for _, inBranch := range []bool{false, true} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			var calls atomic.Int64
			kind := counted(&calls, inBranch)
			n.Deploy(kind)
			wantParked := func(want int, when string) {
				n.Settle()
				if got := workflow.Cached(kind); got != want {
					t.Errorf("%s, %d functions are parked, want %d", when, got, want)
				}
			}
			const steps = 300
			do(t, n, order.Start, "o", steps)
			do(t, n, order.Start, "short", 3)
			wantParked(1, "after the steps")
			if got := calls.Load(); got > steps+600 {
				t.Errorf("%d steps have taken %d calls of Do", steps, got)
			}
			n.Advance(time.Minute)
			wantParked(0, "after a minute")
			do(t, n, approval.WriteMethod, "o", true)
			wantParked(0, "while the run sleeps")
			do(t, n, order.Start, "until the node stops", 40)
			wantParked(1, "after more steps")
		})
	}
}

func TestRareSignalsAreNotReplayed(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		const signals = 100
		var calls atomic.Int64
		n.Deploy(newBank().orders(func(w *workflow.Run, _ int) (string, error) {
			calls.Add(1)
			for i := range signals {
				_, _ = note.Wait(w.Scope(i), time.Hour)
			}
			return "", nil
		}))
		do(t, n, order.Start, "o", 0)
		for i := range signals {
			if i == signals/2 {
				calls.Store(0)
			}
			n.Advance(30 * time.Second)
			do(t, n, note.WriteMethod, "o", "")
		}
		wantRun(t, n, workflow.Succeeded, "")
		if got := calls.Load(); got > 0 {
			t.Errorf("the later signals have caused %d replays", got)
		}
	})
}

func TestWorldsReplayEveryStep(t *testing.T) {
	t.Parallel()
	var calls atomic.Int64
	w := begun(t, func(w *workflow.Run, _ int) (string, error) {
		calls.Add(1)
		for i := range 40 {
			_, _ = double.Do(w.Scope(i), i)
		}
		return "", nil
	})
	wantRun(t, w, workflow.Succeeded, "")
	if got := calls.Load(); got < 41 {
		t.Errorf("the function was called %d times, want 41", got)
	}
}

func TestParkedFunctionsShareTheBudget(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Config.MemoryBudget = 1 << 20
		kinds := []*grains.Kind{
			newBank().orders(notes, workflow.CacheFrom(0)),
			ship.Kind(func(w *workflow.Run, _ string) (string, error) { return "", w.Sleep("pack", 30*time.Second) }, workflow.CacheFrom(0)),
		}
		n.Deploy(kinds...)
		for _, round := range []string{"first", "second"} {
			for i := range 20 {
				do(t, n, order.Start, fmt.Sprint(round, i), 0)
				do(t, n, ship.Start, fmt.Sprint(round, i), "")
			}
			n.Settle()
			// Each takes a little more than 16 KiB, and a quarter of the budget is 256 KiB.
			if parked := workflow.Cached(kinds[0]) + workflow.Cached(kinds[1]); parked < 12 || parked > 15 {
				t.Errorf("in the %s round, %d functions are parked", round, parked)
			}
			n.Advance(time.Minute)
		}
		if got := status(t, n, ship, "second19"); got.Phase != workflow.Succeeded {
			t.Errorf("a run that has found no room is %+v", got)
		}
	})
}
