package bench

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// timerOnly is a pace function for synctest bubbles, in which time advances only while goroutines
// are durably blocked.
func timerOnly(d time.Duration, stop <-chan struct{}) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-stop:
	}
}

// runInSynctest runs cfg against f in a synctest bubble. Each operation takes the given duration.
func runInSynctest(t *testing.T, f *fake, took time.Duration, cfg Config) (r *Result) {
	t.Helper()
	return runTargetInSynctest(t, f, took, cfg)
}

func runTargetInSynctest(t *testing.T, f invoke.Batcher, took time.Duration, cfg Config) (r *Result) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		cfg.Target, cfg.pace = slow{f, took}, timerOnly
		var err error
		if r, err = Run(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
	})
	return r
}

// This target delays every operation. A batch is delayed only once.
type slow struct {
	to   invoke.Batcher
	took time.Duration
}

func (s slow) Invoke(ctx context.Context, op *handles.Operation) error {
	timerOnly(s.took, ctx.Done())
	return s.to.Invoke(ctx, op)
}

func (s slow) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	timerOnly(s.took, ctx.Done())
	s.to.InvokeAll(ctx, ops)
}

// These are the different ways to send the same load.
var modes = []struct {
	name     string
	pipeline int
}{{"single", 1}, {"pipelined", 10}}

func TestEveryWorkloadIsCleanOnAHonestTarget(t *testing.T) {
	for _, name := range Workloads() {
		if workloads[name].locks {
			continue // lock workloads need a real node; see TestLockWorkloads
		}
		for _, rate := range []int64{0, 500} {
			for _, m := range modes {
				t.Run(fmt.Sprint(name, rate, m.name), func(t *testing.T) {
					t.Parallel()
					f := newFake()
					r := runInSynctest(t, f, 8*time.Millisecond, Config{
						Workload: name, Duration: 2 * time.Second, Concurrency: 4, Rate: float64(rate), Seed: 1,
						Pipeline: m.pipeline, Keys: workloads[name].keys / 2,
					})
					if !r.OK() || r.Errors+r.Unknown+r.Backlog != 0 || len(r.Notes) != 0 || r.Pipeline != m.pipeline {
						t.Errorf("not clean: %+v", r)
					}
					want := int64(1000 * m.pipeline)
					if rate != 0 {
						want = 2 * rate
					}
					if r.Ops != want {
						t.Errorf("ops = %d, want %d", r.Ops, want)
					}
					writes := map[string]int64{"counter-get": 0, "map-get": 0, "counter-mixed": r.Ops / 10}
					want, part := writes[name]
					if !part {
						want = r.Ops
					}
					if math.Abs(float64(r.Acked-want)) > float64(want)/5 || r.Applied != r.Acked {
						t.Errorf("acked %d applied %d, want %d", r.Acked, r.Applied, want)
					}
					if r.Histogram.TotalCount() != r.Ops || len(r.Series) < 2 || r.Series[0].Ops+r.Series[1].Ops < r.Ops*9/10 {
						t.Errorf("%d latencies of %d operations, series %+v", r.Histogram.TotalCount(), r.Ops, r.Series)
					}
					if math.Abs(r.DurationS-2) > 0.01 { // the load may run for one round longer than requested
						t.Errorf("duration_s = %v, want 2", r.DurationS)
					}
					for key := range f.values {
						if !strings.HasPrefix(key, "bench:"+r.Run+":") || !f.removed[key] && f.values[key] != 0 {
							t.Fatalf("key %s: removed %v", key, f.removed[key])
						}
					}
					for key, e := range f.entries {
						if !strings.HasPrefix(key, "bench:"+r.Run+":") || !f.removed[key] || len(e.Value) != DefaultPayload {
							t.Fatalf("entry %s: %d bytes, removed %v", key, len(e.Value), f.removed[key])
						}
					}
				})
			}
		}
	}
}

func TestCheckFindsWhatATargetDoes(t *testing.T) {
	twice := func(f *fake) func(int, *handles.Operation) error {
		return func(n int, op *handles.Operation) error {
			if n%100 == 0 && op.Method.Write {
				f.change(op.Key, 1)
			}
			return nil
		}
	}
	tests := []struct {
		name     string
		workload string
		keys     int
		sabotage func(f *fake)
		ok       bool
		check    func(r *Result) bool
	}{
		{"loses acknowledged adds", "counter-add", 10, func(f *fake) {
			f.after = func(n int, op *handles.Operation) error {
				if adds(op) && n%100 == 0 {
					f.change(op.Key, -1)
				}
				return nil
			}
		}, false, func(r *Result) bool { return r.Lost == r.Acked/100 && r.Doubled == 0 }},
		{
			"applies adds twice", "counter-add", 10, func(f *fake) { f.before = twice(f) }, false,
			func(r *Result) bool { return r.Doubled == r.Acked/100 && r.Lost == 0 },
		},
		{
			"applies spawns twice", "spawn", 0, func(f *fake) { f.before = twice(f) }, false,
			func(r *Result) bool { return r.Doubled == r.Acked/100 && r.Violations == r.Doubled },
		},
		{"loses replies of adds that it made", "counter-add", 10, func(f *fake) {
			f.after = func(n int, op *handles.Operation) error {
				if adds(op) && n%10 == 0 {
					return errLost
				}
				return nil
			}
		}, true, func(r *Result) bool {
			return r.Unknown > 0 && r.Applied == r.Acked+r.Unknown && r.ErrorsByReason["OTHER"]+r.ErrorsByReason["OUTCOME_UNKNOWN"] == r.Unknown
		}},
		{"loses adds before it makes them", "counter-add", 10, func(f *fake) {
			f.before = func(n int, op *handles.Operation) error {
				if adds(op) && n%10 == 0 {
					return failure.New(failure.OutcomeUnknown, "the connection broke")
				}
				return nil
			}
		}, true, func(r *Result) bool { return r.Unknown > 0 && r.Applied == r.Acked }},
		{"is overloaded", "counter-add", 10, func(f *fake) {
			f.before = func(n int, op *handles.Operation) error {
				if adds(op) && n%10 == 0 {
					return failure.New(failure.Overloaded, "full").After(5 * time.Millisecond)
				}
				return nil
			}
		}, true, func(r *Result) bool {
			return r.Errors > 0 && r.Unknown == 0 && r.Applied == r.Acked && r.ErrorsByReason["OVERLOADED"] == r.Errors
		}},
		{"says not done of adds that it made", "counter-add", 10, func(f *fake) {
			f.after = func(n int, op *handles.Operation) error {
				if adds(op) && n == 7 {
					return failure.New(failure.Overloaded, "full")
				}
				return nil
			}
		}, false, func(r *Result) bool { return r.Doubled == 1 }},
		{"mixes up replies", "counter-add", 1, func(f *fake) {
			f.after = func(n int, op *handles.Operation) error {
				if m := reply[*quernv1.CounterServiceAddResponse](op); m != nil && n >= 500 {
					m.Value = 1
				}
				return nil
			}
		}, false, func(r *Result) bool { return r.Violations > 0 && r.Lost+r.Doubled == 0 }},
		{"answers a value twice", "counter-hot", 0, func(f *fake) {
			f.after = func(n int, op *handles.Operation) error {
				if m := reply[*quernv1.CounterServiceAddResponse](op); m != nil && n == 50 {
					m.Value-- // repeat another worker's value, so that this worker's values still increase
				}
				return nil
			}
		}, false, func(r *Result) bool { return r.Violations == 1 && strings.Contains(r.Examples[0], "both returned 49") }},
		{"reads stale values", "counter-mixed", 1, func(f *fake) {
			f.after = func(n int, op *handles.Operation) error {
				if m := reply[*quernv1.CounterServiceGetResponse](op); m != nil && n > 20 {
					m.Value = min(m.Value, 3)
				}
				return nil
			}
		}, false, func(r *Result) bool { return r.Violations > 0 }},
		{"reads another key's value", "counter-get", 10, func(f *fake) {
			var reads atomic.Int64
			f.after = func(_ int, op *handles.Operation) error {
				if m := reply[*quernv1.CounterServiceGetResponse](op); m != nil && reads.Add(1) == 100 {
					m.Value += 1000
				}
				return nil
			}
		}, false, func(r *Result) bool { return r.Violations == 1 }},
		{"is changed by a stranger", "counter-add", 10, func(f *fake) {
			f.before = func(n int, op *handles.Operation) error {
				if adds(op) && n == 100 {
					f.change(op.Key, 5)
				}
				return nil
			}
		}, false, func(r *Result) bool { return r.Doubled == 5 && r.Lost == 0 }},
		{"is set to the end of the range by a stranger", "counter-add", 2, func(f *fake) {
			f.after = func(n int, op *handles.Operation) error {
				if adds(op) && n == 1000 {
					f.mu.Lock()
					f.values[op.Key] = math.MinInt64
					f.mu.Unlock()
				}
				return nil
			}
		}, false, func(r *Result) bool { return r.Lost > math.MaxInt64/2 }},
	}
	for _, tt := range tests {
		for _, m := range modes {
			for _, workload := range []string{tt.workload, "counter-columns", "grain"} {
				if workload != tt.workload && (tt.workload != "counter-add" || tt.keys < 10) {
					continue
				}
				t.Run(fmt.Sprint(tt.name, " ", m.name, " ", workload), func(t *testing.T) {
					t.Parallel()
					f := newFake()
					tt.sabotage(f)
					r := runInSynctest(t, f, time.Millisecond, Config{
						Workload: workload, Keys: tt.keys, Duration: time.Second, Concurrency: 3, Seed: 1,
						Pipeline: m.pipeline,
					})
					if r.OK() != tt.ok || !tt.check(r) {
						r.Series = nil
						t.Errorf("ok = %v, want %v: %+v", r.OK(), tt.ok, r)
					}
				})
			}
		}
	}
}

func TestValuesFromBeforeTheRunCount(t *testing.T) {
	f := newFake()
	f.values["mine0"], f.values["mine1"] = 1_000_000, -7
	r := runInSynctest(t, f, time.Millisecond, Config{Workload: "counter-add", Prefix: "mine", Keys: 3, Duration: time.Second, Concurrency: 2})
	if !r.OK() || r.Acked != r.Applied || r.Acked != 2000 {
		t.Errorf("%+v", r)
	}
	if f.removed["mine0"] || f.removed["mine1"] || !f.removed["mine2"] {
		t.Errorf("removed %v: only keys that the run made should be removed", f.removed)
	}
}

func TestReadsKeepValuesFromBeforeTheRun(t *testing.T) {
	f := newFake()
	f.values["mine0"] = 42
	r := runInSynctest(t, f, time.Millisecond, Config{Workload: "counter-get", Prefix: "mine", Keys: 3, Duration: time.Second, Concurrency: 2})
	if !r.OK() || f.values["mine0"] != 42 || f.values["mine2"] != 0 {
		t.Errorf("values %v, %+v", f.values, r)
	}
	if f.removed["mine0"] || !f.removed["mine1"] {
		t.Errorf("removed %v", f.removed)
	}
}

// counted is a client that counts the operations that pass through it.
type counted struct {
	handles.Invoker
	ops atomic.Int64
}

func (c *counted) Invoke(ctx context.Context, op *handles.Operation) error {
	c.ops.Add(1)
	return c.Invoker.Invoke(ctx, op)
}

func TestWorkersAreSpreadOverClients(t *testing.T) {
	f := newFake()
	a, b := &counted{Invoker: slow{f, time.Millisecond}}, &counted{Invoker: slow{f, time.Millisecond}}
	r := runInSynctest(t, f, time.Millisecond, Config{
		Workload: "counter-add", Keys: 3, Duration: 100 * time.Millisecond, Concurrency: 3, Clients: []handles.Invoker{a, b},
	})
	if !r.OK() || r.Ops != 300 || r.Clients != 2 || a.ops.Load() != 200 || b.ops.Load() != 100 {
		t.Errorf("the clients sent %d and %d operations, want 200 and 100: %+v", a.ops.Load(), b.ops.Load(), r)
	}
}

func TestWarmupIsCheckedButNotMeasured(t *testing.T) {
	for rate, want := range map[float64]int64{0: 100, 500: 50} {
		f := newFake()
		f.after = func(n int, op *handles.Operation) error {
			if n == 1 && op.Method == invoke.CounterAdd {
				f.change(op.Key, 1) // the first add of the warm-up is applied twice
			}
			return nil
		}
		r := runInSynctest(t, f, time.Millisecond, Config{
			Workload: "counter-add", Keys: 3, Concurrency: 1, Rate: rate, Warmup: 200 * time.Millisecond, Duration: 100 * time.Millisecond,
		})
		if r.Ops != want || r.Histogram.TotalCount() != want || r.DurationS != 0.1 || r.Acked != 3*want || r.Doubled != 1 {
			t.Errorf("rate %v: want %d operations, %d acknowledged and 1 doubled: %+v", rate, want, 3*want, r)
		}
	}
}

func TestSpawnWantsNewKeys(t *testing.T) {
	f := newFake()
	f.values["mine0"] = 1
	_, err := Run(t.Context(), Config{Target: f, Workload: "spawn", Prefix: "mine", Duration: time.Second})
	if !errors.Is(err, ErrKeysUsed) {
		t.Errorf("err = %v, want ErrKeysUsed", err)
	}
}

func TestSpawnEndsWithItsKeys(t *testing.T) {
	r := runInSynctest(t, newFake(), time.Millisecond, Config{Workload: "spawn", Keys: 100, Concurrency: 4, Duration: time.Minute})
	if !r.OK() || r.Ops != 100 || r.Keys != 100 || r.DurationS > 0.05 {
		t.Errorf("%+v", r)
	}
}

// If a target stalls, the delay counts toward the latency of every operation that was scheduled
// during the stall.
func TestOpenLoopCountsFromTheDueTime(t *testing.T) {
	f := newFake()
	f.before = func(n int, op *handles.Operation) error {
		if op.Method == invoke.CounterAdd && n == 101 {
			timerOnly(time.Second, nil)
		}
		return nil
	}
	r := runInSynctest(t, f, 0, Config{Workload: "counter-add", Rate: 100, Concurrency: 1, Duration: 4 * time.Second, Keys: 10})
	if r.Ops != 400 || r.Backlog != 0 || !r.OK() {
		t.Fatalf("ops %d backlog %d", r.Ops, r.Backlog)
	}
	// The operation scheduled at 1.00 s is delayed by 1 s, the next operation by 0.99 s, and so
	// on.
	if r.LatencyUS.Max != 1e6 {
		t.Errorf("max = %v us, want 1 s", r.LatencyUS.Max)
	}
	over := 0.0
	for _, b := range r.Histogram.Distribution() {
		if b.From > int64(495*time.Millisecond) {
			over += float64(b.Count)
		}
	}
	if over < 49 || over > 52 {
		t.Errorf("%v operations took half a second or more, want 50", over)
	}
	if got := r.Series[2].Max; got < int64(900*time.Millisecond) {
		t.Errorf("the series does not show the stall: %v", time.Duration(got))
	}
}

func TestOverloadedOpenLoopReportsItsBacklog(t *testing.T) {
	for _, pipeline := range []int{1, 10} {
		r := runInSynctest(t, newFake(), time.Duration(pipeline)*10*time.Millisecond, Config{
			Workload: "counter-add", Rate: 1000, Concurrency: 2, Duration: 2 * time.Second, Keys: 10, Pipeline: pipeline,
		})
		if r.Ops != 400 || r.Backlog != 1600 || !r.OK() {
			t.Errorf("ops %d backlog %d, want 400 and 1600", r.Ops, r.Backlog)
		}
		if r.LatencyUS.Max < 1.5e6 {
			t.Errorf("max = %v us: the wait for a worker is missing", r.LatencyUS.Max)
		}
	}
}

func TestStuckOperationsEndAsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		r, err := Run(t.Context(), Config{
			Target: stuck{f, 50}, pace: timerOnly, Workload: "counter-add", Keys: 10,
			Concurrency: 2, Duration: time.Second, Grace: 3 * time.Second,
		})
		if err != nil {
			t.Fatal(err)
		}
		if r.Unknown != 2 || r.ErrorsByReason["DEADLINE_EXCEEDED"] != 2 || !r.OK() || r.DurationS != 4 {
			t.Errorf("%+v", r)
		}
	})
}

// This target replies to only the first n adds.
type stuck struct {
	*fake
	n int
}

func (s stuck) Invoke(ctx context.Context, op *handles.Operation) error {
	if op.Method == invoke.CounterAdd {
		timerOnly(time.Millisecond, nil)
		s.mu.Lock()
		reached := s.adds >= s.n
		s.mu.Unlock()
		if reached {
			<-ctx.Done()
			return ctx.Err()
		}
	}
	return s.fake.Invoke(ctx, op)
}

func TestInterruptEndsTheLoadAndStillChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 1500500*time.Microsecond)
		defer cancel()
		var phases []string
		f := newFake()
		r, err := Run(ctx, Config{
			Target: slow{f, time.Millisecond}, pace: timerOnly, Workload: "counter-add", Keys: 10, Concurrency: 2, Duration: time.Hour,
			Progress: func(p Progress) { phases = append(phases, p.Phase) },
		})
		if err != nil {
			t.Fatal(err)
		}
		if !r.Interrupted || !r.OK() || r.Unknown != 0 || r.Applied != r.Acked || r.Acked < 2900 || !f.removed[r.Prefix+"0"] {
			t.Errorf("%+v", r)
		}
		if got := strings.Join(phases, " "); got != "prepare load load check remove" {
			t.Errorf("phases %s", got)
		}
	})
}

func TestATargetThatEndsLeavesKeysUnread(t *testing.T) {
	f := newFake()
	f.before = func(n int, _ *handles.Operation) error {
		if n >= 500 {
			return failure.New(failure.Stopping, "the node ends")
		}
		return nil
	}
	r := runInSynctest(t, f, time.Millisecond, Config{Workload: "counter-add", Keys: 10, Concurrency: 1, Duration: time.Second})
	if r.OK() || r.Unread != 10 || r.Errors == 0 || len(r.Notes) != 1 {
		t.Errorf("%+v", r)
	}
}

func TestAnUnreachableTargetIsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.before = func(int, *handles.Operation) error { return errLost }
		_, err := Run(t.Context(), Config{Target: f, Workload: "counter-add"})
		if !errors.Is(err, errLost) {
			t.Errorf("err = %v", err)
		}
	})
}

func TestConfigIsRefusedByName(t *testing.T) {
	for want, cfg := range map[string]Config{
		`unknown workload "x"`:                {Workload: "x"},
		"duration -1s":                        {Workload: "spawn", Duration: -time.Second},
		"must have the form KIND/METHOD":      {Call: "Cart"},
		"cannot be combined":                  {Call: "Cart/Add", Workload: "spawn"},
		"no method to call":                   {Workload: "spawn", Request: "{}"},
		"request: `{` is not JSON":            {Call: "Cart/Add", Request: "{"},
		"requests of 100002 bytes each":       {Call: "Cart/Add", Request: `"{{text 100000}}"`, Pipeline: 1000},
		"warm-up -1s":                         {Workload: "counter-add", Warmup: -time.Second},
		"is 1s, but workload spawn":           {Workload: "spawn", Warmup: time.Second},
		"number of clients, 2":                {Workload: "spawn", Concurrency: 1, Clients: []handles.Invoker{newFake(), newFake()}},
		"concurrency -1":                      {Workload: "spawn", Concurrency: -1},
		"keys 10000001":                       {Workload: "spawn", Keys: 10_000_001},
		"keys is 2, but workload counter-hot": {Workload: "counter-hot", Keys: 2},
		`dist "x"`:                            {Workload: "counter-add", Dist: "x"},
		"is zipf, but workload spawn":         {Workload: "spawn", Dist: Zipf},
		"rate NaN":                            {Workload: "spawn", Rate: math.NaN()},
		"rate -1":                             {Workload: "spawn", Rate: -1},
		"pipeline -1":                         {Workload: "spawn", Pipeline: -1},
		"pipeline 10001":                      {Workload: "spawn", Pipeline: 10_001},
		"101 workers with 10000":              {Workload: "counter-columns", Pipeline: 10_000, Concurrency: 101},
		"keys is 999, but workload counter":   {Workload: "counter-columns", Keys: 999},
		"too long: 481 bytes":                 {Workload: "spawn", Prefix: strings.Repeat("x", 481)},
	} {
		cfg.Target = newFake()
		_, err := Run(t.Context(), cfg)
		if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", cfg, err, want)
		}
	}
	_, err := Run(t.Context(), Config{Workload: "spawn", Target: single{newFake()}, Pipeline: 2})
	if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "does not support batches") {
		t.Errorf("a target without batches: %v", err)
	}
}

// This target does not support batches.
type single struct{ handles.Invoker }
