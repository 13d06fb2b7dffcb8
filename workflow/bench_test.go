package workflow_test

import (
	"context"
	"log/slog"
	"math"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/workflow"
)

// byHand is a grain that runs tasks one after another, as a program without workflows would.
type byHand struct{ Left, Bytes int }

var (
	handStart = grains.Write[int, none]("Hand", "Start")
	handLeft  = grains.Read[none, int]("Hand", "Left")
	handTask  = grains.NewTask[int, string]("Hand", "Task")
	sequence  = workflow.New[int, int]("Sequence")
	fanOut    = workflow.New[int, int]("FanOut")
	ask       = workflow.NewStep[int, string]("Ask")
)

func openDurable(tb testing.TB, budget int64, kinds ...*grains.Kind) *quern.Node {
	tb.Helper()
	log := slog.New(slog.NewTextHandler(tb.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	n, err := quern.Open(tb.Context(), quern.Config{DataDir: tb.TempDir(), MemoryBudget: budget, Logger: log, Kinds: kinds})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = n.Close(context.WithoutCancel(tb.Context())) })
	return n
}

// stepper measures runs whose steps all return the same reply.
type stepper struct {
	*quern.Node

	b    *testing.B
	keys atomic.Int64
}

func newStepper(b *testing.B, replyBytes int) *stepper {
	b.Helper()
	machine.TuneGC() // as the binary of a node does
	reply := strings.Repeat("x", replyBytes)
	step := workflow.OnStep(ask, func(*workflow.Attempt, int) (string, error) { return reply, nil })
	return &stepper{b: b, Node: openDurable(b, 0,
		sequence.Kind(func(w *workflow.Run, steps int) (bytes int, _ error) {
			for i := range steps {
				out, err := ask.Do(w.Scope(i), i)
				if err != nil {
					return 0, err
				}
				bytes += len(out)
			}
			return bytes, nil
		}, step),
		fanOut.Kind(func(w *workflow.Run, steps int) (int, error) {
			var futures []workflow.Future[string]
			for i := range steps {
				futures = append(futures, ask.Go(w.Scope(i), i))
			}
			all, err := workflow.All(w, futures...)
			return len(all), err
		}, step),
		grains.New("Hand",
			grains.OnWrite(handStart, func(h *byHand, t *grains.Turn, steps int) (none, error) {
				h.Left = steps
				handTask.Start(t, steps)
				return none{}, nil
			}),
			grains.OnRead(handLeft, func(h *byHand, _ *grains.View, _ none) (int, error) { return h.Left, nil }),
			grains.OnTask(handTask, func(*grains.TaskTurn, int) (string, error) { return reply, nil },
				func(h *byHand, t *grains.Turn, r grains.Result[int, string]) error {
					h.Left--
					h.Bytes += len(r.Reply)
					if h.Left > 0 {
						handTask.Start(t, h.Left)
					}
					return nil
				})))}
}

// runOf returns a function that starts a run, and waits for its end.
func (s *stepper) runOf(f workflow.Workflow[int, int], steps int) func(key string) error {
	return func(key string) error {
		_, err := f.Start.Call(s.b.Context(), s, key, steps)
		if err == nil {
			_, err = f.Wait(s.b.Context(), s, key)
		}
		return err
	}
}

func (s *stepper) byHand(key string) error {
	if _, err := handStart.Call(s.b.Context(), s, key, 3); err != nil {
		return err
	}
	for left, err := range handLeft.Watch(s.b.Context(), s, key, none{}) {
		if left == 0 {
			return err
		}
	}
	return nil
}

// cpu returns the CPU time, in microseconds, that each of the callers needs to call run a number of times.
func (s *stepper) cpu(callers, times int, run func(key string) error) float64 {
	before := machine.CPUTime()
	var all sync.WaitGroup
	for range callers {
		all.Go(func() {
			for range times {
				if err := run(strconv.FormatInt(s.keys.Add(1), 10)); err != nil {
					s.b.Error(err)
				}
			}
		})
	}
	all.Wait()
	return float64((machine.CPUTime() - before).Microseconds()) / float64(callers)
}

// compare reports the CPU time of two loads, which take turns, and their ratio.
func (s *stepper) compare(unit, baseUnit string, load, base func() float64) {
	var sum, baseSum float64
	for s.b.Loop() {
		baseSum += base()
		sum += load()
	}
	s.b.ReportMetric(sum/float64(s.b.N), unit)
	s.b.ReportMetric(baseSum/float64(s.b.N), baseUnit)
	s.b.ReportMetric(sum/baseSum, "ratio")
}

// BenchmarkThreeSteps compares a run with a grain that has three tasks.
func BenchmarkThreeSteps(b *testing.B) {
	const callers, runs = 64, 16
	s := newStepper(b, 8)
	s.compare("cpu-µs/run", "cpu-µs/grain",
		func() float64 { return s.cpu(callers, runs, s.runOf(sequence, 3)) / runs },
		func() float64 { return s.cpu(callers, runs, s.byHand) / runs })
}

// BenchmarkLongRun compares the steps of long and of short runs, with replies of 10 KB. The ratio should be at most 3.
func BenchmarkLongRun(b *testing.B) {
	const callers = 4
	s := newStepper(b, 10_000)
	s.compare("cpu-µs/step-of-1000", "cpu-µs/step-of-3",
		func() float64 { return s.cpu(callers, 1, s.runOf(sequence, 1000)) / 1000 },
		func() float64 { return s.cpu(callers, 100, s.runOf(sequence, 3)) / 300 })
}

// BenchmarkFanOut compares the steps of a wide and of a narrower fan-out. The ratio should be about 1.
func BenchmarkFanOut(b *testing.B) {
	s := newStepper(b, 8)
	s.compare("cpu-µs/step-of-9900", "cpu-µs/step-of-1000",
		func() float64 { return s.cpu(1, 1, s.runOf(fanOut, 9900)) / 9900 },
		func() float64 { return s.cpu(1, 3, s.runOf(fanOut, 1000)) / 3000 })
}

// heapBesideTheStore returns the live bytes that the store has not allocated. Its caches have their own limits,
// which the default budget leaves room for.
func heapBesideTheStore() (bytes int64) {
	for range 3 { // the profile lags by two collections
		runtime.GC()
	}
	n, _ := runtime.MemProfile(nil, false)
	records := make([]runtime.MemProfileRecord, n+100)
	n, _ = runtime.MemProfile(records, false)
	for _, r := range records[:n] {
		if !slices.ContainsFunc(r.Stack(), isInStore) {
			sampled := -math.Expm1(-float64(r.InUseBytes()) / float64(r.InUseObjects()) / float64(runtime.MemProfileRate))
			bytes += int64(float64(r.InUseBytes()) / sampled)
		}
	}
	return bytes
}

func isInStore(pc uintptr) bool {
	name := runtime.FuncForPC(pc).Name()
	return strings.Contains(name, "/quern/storage/") || strings.Contains(name, "/pebble/")
}

// TestSleepingRuns is not parallel, because it measures the whole process. The runs would need several times the budget.
func TestSleepingRuns(t *testing.T) {
	const callers = 200
	count, budget := tier.Size(10_000, 1_000_000), tier.Size[int64](4<<20, 64<<20)
	// A tiny budget has no room for the shards' own buffers. The runs fill a large one, and the heap's size is
	// estimated from samples, with a standard error of 2%.
	limit := tier.Size(2*budget, budget+budget/8)
	defer func(rate int) { runtime.MemProfileRate = rate }(runtime.MemProfileRate)
	runtime.MemProfileRate = 32 << 10
	kind := order.Kind(func(w *workflow.Run, _ int) (string, error) { return "", w.Sleep("month", 720*time.Hour) })
	n := openDurable(t, budget, kind)
	goroutines, heap := runtime.NumGoroutine(), heapBesideTheStore()
	var all sync.WaitGroup
	for first := range callers {
		all.Go(func() {
			for i := first; i < count && !t.Failed(); i += callers {
				if _, err := order.Start.Call(t.Context(), n, strconv.Itoa(i), i); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	goroutines, heap = runtime.NumGoroutine()-goroutines, heapBesideTheStore()-heap
	t.Logf("%d sleeping runs take %d goroutines and %d KiB, with a budget of %d KiB", count, goroutines, heap>>10, budget>>10)
	if goroutines > 2*callers || workflow.Cached(kind) > 0 || heap > limit {
		t.Error("that is too much")
	}
	if phase := do(t, n, order.Cancel, "0", ""); phase != workflow.Stopped {
		t.Errorf("the first run is %s after its cancellation", phase)
	}
}
