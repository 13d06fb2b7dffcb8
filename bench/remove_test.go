package bench

import (
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestOnlyTheRunsKeysAreRemoved runs each workload on a real node. The key k1 exists before the
// run, and another client changes k2 between the check and the removal.
func TestOnlyTheRunsKeysAreRemoved(t *testing.T) {
	t.Parallel()
	to := grainTargets(t, Kinds())["client"]
	for _, name := range []string{"counter-add", "counter-get", "spawn", "map-put", "map-get", "grain"} {
		prefix, kind := name+":k", "counter"
		write := func(key string) (err error) {
			_, err = handles.NewCounter(to, key).Add(t.Context(), 1_000_000)
			return err
		}
		switch w := workloads[name]; {
		case w.grains:
			kind, write = string(benchKind), func(key string) error {
				_, err := grainAdd.Call(t.Context(), to, key, &number{Value: 1_000_000})
				return err
			}
		case w.entries != noEntries:
			kind, write = "map", func(key string) error {
				_, err := handles.NewMapEntry(to, key).Put(t.Context(), []byte("theirs"), handles.PutOptions{})
				return err
			}
		}
		if err := write(prefix + "1"); err != nil {
			t.Fatal(err)
		}
		cfg := Config{Target: to, Workload: name, Prefix: prefix, Keys: 5, Concurrency: 1, Pipeline: 100, Duration: time.Nanosecond, Seed: 1}
		if err := cfg.complete(); err != nil {
			t.Fatal(err)
		}
		g := newGenerator(&cfg)
		if err := g.prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
		g.addWorkers()
		g.load(t.Context(), "load", cfg.Duration) // one round
		if _, _, err := g.verify(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := write(prefix + "2"); err != nil {
			t.Fatal(err)
		}
		if err := g.remove(t.Context()); err != nil {
			t.Fatal(err)
		}
		lister, _ := to.(handles.KeyLister)
		left, err := lister.ListKeys(t.Context(), &quernv1.KeyServiceListRequest{Kind: kind, Prefix: prefix})
		if keys := left.GetKeys(); err != nil || len(keys) != 2 || keys[0].GetKey() != prefix+"1" || keys[1].GetKey() != prefix+"2" {
			t.Errorf("%s left the keys %v, want k1 and k2: %v", name, keys, err)
		}
	}
}

func TestAKeyThatAnotherClientWroteDuringTheLoadStays(t *testing.T) {
	f := newFake()
	f.after = func(n int, op *handles.Operation) error {
		if n == 1 && op.Method == invoke.CounterAdd {
			f.change("k0", 5)
		}
		return nil
	}
	r := runInSynctest(t, f, time.Millisecond, Config{Workload: "counter-add", Prefix: "k", Keys: 2, Concurrency: 1, Duration: 50 * time.Millisecond, Seed: 1})
	if r.Doubled != 5 || f.removed["k0"] || !f.removed["k1"] {
		t.Errorf("removed %v, want only k1: %+v", f.removed, r)
	}
}

func TestAKeyThatOnlyUnacknowledgedAddsExplainStays(t *testing.T) {
	f := newFake()
	var once sync.Once
	f.before = func(_ int, op *handles.Operation) error {
		if op.Key != "k0" || op.Method != invoke.CounterAdd {
			return nil
		}
		once.Do(func() { f.change("k0", 1) }) // another client creates the key
		return failure.New(failure.OutcomeUnknown, "the request was lost")
	}
	runInSynctest(t, f, time.Millisecond, Config{Workload: "counter-add", Prefix: "k", Keys: 2, Concurrency: 1, Duration: 50 * time.Millisecond, Seed: 1})
	if f.values["k0"] != 1 || !f.removed["k1"] {
		t.Errorf("the counters are %v, want only k0", f.values)
	}
}

// The spawn workload does not read its keys first, so a counter of 1 may be older than the run.
func TestSpawnKeepsAKeyWhoseAddWasNotAcknowledged(t *testing.T) {
	f := newFake()
	f.values["k1"] = 1
	f.before = func(_ int, op *handles.Operation) error {
		if op.Key == "k1" && op.Method == invoke.CounterAdd {
			return failure.New(failure.OutcomeUnknown, "the reply was lost")
		}
		return nil
	}
	runInSynctest(t, f, time.Millisecond, Config{Workload: "spawn", Prefix: "k", Keys: 3, Concurrency: 1})
	if f.values["k1"] != 1 || !f.removed["k0"] || !f.removed["k2"] {
		t.Errorf("the counters are %v, want only k1", f.values)
	}
}
