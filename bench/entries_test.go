package bench

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestEntryCheckFindsWhatATargetDoes(t *testing.T) {
	t.Parallel()
	old := handles.MapValue{}
	for _, tt := range []struct {
		name     string
		workload string
		sabotage func(f *fake)
		check    func(r *Result) bool
	}{
		{"loses an acknowledged put", "map-put", func(f *fake) {
			key := ""
			f.after = func(n int, op *handles.Operation) error {
				f.mu.Lock()
				defer f.mu.Unlock()
				switch {
				case op.Method != invoke.MapPut:
				case key == "" && n >= 500:
					key, old = op.Key, f.entries[op.Key]
				case op.Key == key: // also lose all later puts to this key
					f.entries[key] = old
				}
				return nil
			}
		}, func(r *Result) bool { return r.Lost == 1 && r.Doubled == 0 && r.Violations == 0 }},
		{"makes an old put again", "map-put", func(f *fake) {
			f.before = func(n int, op *handles.Operation) error {
				f.mu.Lock()
				defer f.mu.Unlock()
				if n == 50 {
					old = f.entries[op.Key]
				}
				if op.Method == invoke.MapGet && n > 50 && old.Version != 0 { // this read is part of the final check
					f.set(op.Key, old.Value)
					old.Version = 0
				}
				return nil
			}
		}, func(r *Result) bool { return r.Doubled == 1 && r.Lost == 0 && r.Violations == 0 }},
		{"lets a stranger put", "map-put", func(f *fake) {
			f.before = func(n int, op *handles.Operation) error {
				f.mu.Lock()
				defer f.mu.Unlock()
				if op.Method == invoke.MapGet && n > 50 && old.Version == 0 {
					old.Version = f.set(op.Key, []byte("stranger"))
				}
				return nil
			}
		}, func(r *Result) bool { return r.Doubled == 1 && r.Lost == 0 }},
		{"changes a value", "map-put", func(f *fake) {
			f.before = func(n int, op *handles.Operation) error {
				f.mu.Lock()
				defer f.mu.Unlock()
				if e := f.entries[op.Key]; op.Method == invoke.MapGet && n > 50 && e.Found() {
					e.Value[len(e.Value)-1]++
				}
				return nil
			}
		}, func(r *Result) bool { return r.Lost > 0 && r.Lost == r.Doubled }},
		{"answers a version again", "map-put", func(f *fake) {
			f.after = func(n int, op *handles.Operation) error {
				if m := reply[*quernv1.MapServicePutResponse](op); m != nil && n >= 500 && n < 1000 {
					m.Version = 1
				}
				return nil
			}
		}, func(r *Result) bool { return r.Violations > 0 && r.Lost+r.Doubled == 0 }},
		{"says not done of a put that it made", "map-put", func(f *fake) {
			f.after = func(n int, op *handles.Operation) error {
				if op.Method == invoke.MapPut && n > 1000 {
					return failure.New(failure.Overloaded, "full")
				}
				return nil
			}
		}, func(r *Result) bool { return r.Doubled > 0 && r.Lost == 0 }},
		{"answers another's value", "map-get", func(f *fake) {
			f.after = func(_ int, op *handles.Operation) error {
				f.mu.Lock()
				defer f.mu.Unlock()
				if m := reply[*quernv1.MapServiceGetResponse](op); m != nil && m.GetFound() {
					f.adds++
					if f.adds == 50 {
						m.Value = []byte("another")
					}
				}
				return nil
			}
		}, func(r *Result) bool { return r.Violations == 1 }},
	} {
		for _, m := range modes {
			old = handles.MapValue{}
			f := newFake()
			tt.sabotage(f)
			r := runInSynctest(t, f, time.Millisecond, Config{
				Workload: tt.workload, Keys: 10, Concurrency: 4, Duration: 1200 * time.Millisecond / time.Duration(m.pipeline), Pipeline: m.pipeline, Seed: 1,
			})
			if r.OK() || !tt.check(r) {
				t.Errorf("%s, %s: %+v", tt.name, m.name, r)
			}
		}
	}
}

// The check accepts a put with an unknown outcome whether or not the put was applied, as long as
// the entry is not older than the last acknowledged put.
func TestPutsOfUnknownOutcome(t *testing.T) {
	t.Parallel()
	for _, m := range modes {
		for _, made := range []bool{false, true} {
			f := newFake()
			lost := func(n int, op *handles.Operation) error {
				if op.Method == invoke.MapPut && n%3 != 0 && op.Request.(*quernv1.MapServicePutRequest).GetTtl() == nil {
					return failure.New(failure.OutcomeUnknown, "the connection broke")
				}
				return nil
			}
			f.before = lost
			if made {
				f.before, f.after = nil, lost
			}
			r := runInSynctest(t, f, time.Millisecond, Config{
				Workload: "map-put", Keys: 20, Concurrency: 4, Duration: time.Second, Pipeline: m.pipeline,
			})
			if !r.OK() || r.Unknown < r.Acked || r.Acked == 0 || (r.Applied > r.Acked) != made || r.Applied-r.Acked > 20 {
				t.Errorf("%s, made %v: %+v", m.name, made, r)
			}
		}
	}
}

// Entries that existed before the run pass the check and are not removed. The map-get
// workload does not change those entries.
func TestEntriesFromBeforeTheRun(t *testing.T) {
	t.Parallel()
	for _, m := range modes {
		for _, name := range []string{"map-get", "map-put"} {
			f := newFake()
			f.version = 1 << 63
			f.set("mine0", []byte("short"))
			f.set("mine1", nil)
			r := runInSynctest(t, f, time.Millisecond, Config{
				Workload: name, Prefix: "mine", Keys: 4, Concurrency: 4, Pipeline: m.pipeline,
				Duration: time.Second, Payload: 16,
			})
			if !r.OK() || r.Ops < 3000 || f.removed["mine0"] || !f.removed["mine3"] || r.Payload != 16 || len(r.Notes) != 0 {
				t.Errorf("%s, %s: removed %v, %+v", name, m.name, f.removed, r)
			}
			if e := f.entries["mine0"]; name == "map-get" && string(e.Value) != "short" {
				t.Errorf("%s: %q", name, e.Value)
			}
		}
	}
}

func TestPayloads(t *testing.T) {
	t.Parallel()
	for _, size := range []int{MinPayload, 17, 100, MaxPayload} {
		p, other := newPayloads("run", size), newPayloads("another", size)
		value := p.make()
		stamp(7<<stampWorker | 9).put(value)
		if got := p.read(value); got != 7<<stampWorker|9 || len(value) != size {
			t.Errorf("%d: stamp %x, %d bytes", size, got, len(value))
		}
		if other.read(value) != 0 || p.read(value[1:]) != 0 || p.read(append(value, 0)) != 0 || p.read(nil) != 0 {
			t.Errorf("%d: a stranger's value was taken for this run's", size)
		}
		value[size-1]++
		if size > MinPayload && p.read(value) != 0 {
			t.Errorf("%d: a changed value was not noticed", size)
		}
	}
	for _, c := range []Config{
		{Workload: "map-put", Payload: MinPayload - 1},
		{Workload: "map-get", Payload: MaxPayload + 1},
		{Workload: "map-put", Payload: MaxPayload, Concurrency: 64, Pipeline: 10_000},
		{Workload: "counter-add", Payload: 100},
	} {
		c.Target = newFake()
		if err := c.complete(); !errors.Is(err, ErrConfig) {
			t.Errorf("%s", fmt.Sprint(c.Workload, c.Payload, err))
		}
	}
}
