package actors_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// TestResidentLimitUnderLoad runs many callers that use only new keys. The number of resident
// grains must not exceed the limit by more than the number of calls in flight.
func TestResidentLimitUnderLoad(t *testing.T) {
	t.Parallel()
	const limit, callers, each = 64 * 10, 512, 16
	store := newFaultStore()
	r := newRig(t, store, func(c *actors.Config) { c.ResidentLimit = limit })
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			for i := range each {
				if _, err := r.counter("new:"+strconv.Itoa(caller*each+i)).Add(context.Background(), 1); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	for shard := range r.shards { // lets each shard evict once more
		r.Barrier(shard)
		r.Barrier(shard)
	}
	if n := r.Resident(); n > 2*limit {
		t.Errorf("%d grains are resident, the limit is %d", n, limit)
	}
}

// TestTimersThatWereCutDuringASweep checks that timers that are committed while a sweep is reading
// the table are still found.
func TestTimersThatWereCutDuringASweep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		scanned, goOn := make(chan struct{}), make(chan struct{})
		var once sync.Once
		store.scan = func(shard uint32) {
			if shard == 0 {
				once.Do(func() {
					close(scanned)
					<-goOn
				})
			}
		}
		r := newRig(t, store)
		<-scanned // the first sweep has read the table and found nothing
		var keys []string
		for i := 0; len(keys) < 20; i++ {
			if key := "timed:" + strconv.Itoa(i); r.shardOf(key) == 0 {
				keys = append(keys, key)
			}
		}
		for _, key := range keys {
			if _, err := r.counter(key).Add(t.Context(), 1); err != nil {
				t.Fatal(err)
			}
			if _, err := r.counter(key).Expire(t.Context(), 5*time.Second); err != nil {
				t.Fatal(err)
			}
		}
		close(goOn)
		time.Sleep(7 * time.Second)
		r.Barrier(0)
		if n := r.records(t, keys[0]); n != 0 {
			t.Errorf("%d records of expired counters are left", n)
		}
		r.stopInBubble(t)
	})
}

// TestManyKeptAnswersRunOut checks that many idempotency results that expire together are deleted
// in commits of a bounded size.
func TestManyKeptAnswersRunOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		var largest atomic.Int64
		store.verdict = func(b storage.Batch) storage.Status {
			bytes := 0
			for _, rec := range b.Records {
				bytes += len(rec.Key) + len(rec.Value)
			}
			largest.Store(max(largest.Load(), int64(bytes)))
			return storage.Done
		}
		r := newRig(t, store, actors.SweepSeldom)
		id := string(make([]byte, 120))
		for k := range 4 {
			for i := range 2000 {
				key := "{same}" + strconv.Itoa(k)
				if _, err := r.counter(key).Once(id+strconv.Itoa(i)).Add(t.Context(), 1); err != nil {
					t.Fatal(err)
				}
			}
		}
		largest.Store(0)
		time.Sleep(28 * time.Hour) // a record may outlast its result by up to an eighth of the retention period
		r.Barrier(r.shardOf("{same}"))
		if n := r.records(t, "{same}"); n != 4 {
			t.Errorf("%d records are left, want the 4 states", n)
		}
		if n := largest.Load(); n > 1<<20 {
			t.Errorf("a commit of %d bytes", n)
		}
		r.stopInBubble(t)
	})
}

// TestGoexitBetweenParkedCalls checks that the calls queued behind a handler that calls
// runtime.Goexit still complete. It also checks that loads keep working, even after more
// goroutines have exited in this way than the loader has workers.
func TestGoexitBetweenParkedCalls(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	r := newRig(t, store, withProbe(probe{}))
	for round := range 20 {
		key := "cold:" + strconv.Itoa(round)
		hold := make(chan struct{})
		store.set(func(f *faultStore) {
			f.read = func(uint32) error {
				<-hold
				return nil
			}
		})
		var got []<-chan answer
		for i, command := range []string{"add", "goexit", "add"} {
			got = append(got, begin(func() (int64, error) {
				n, err := r.probe(context.Background(), key, command, "")
				return int64(n), err
			}))
			await(r, key, i+1)
			awaitIdle(r, key)
		}
		store.set(func(f *faultStore) { f.read = nil })
		close(hold)
		for i, want := range []answer{{1, nil}, {}, {2, nil}} {
			a := <-got[i]
			if i == 1 {
				if !errors.Is(a.err, failure.HandlerFailed) {
					t.Errorf("goexit: %+v", a)
				}
			} else if a != want {
				t.Errorf("call %d: %+v, want %+v", i, a, want)
			}
		}
	}
}

// badTime is a kind that panics when its timer fires.
type badTime struct{}

func (badTime) Name() string      { return "badtime" }
func (badTime) New() actors.State { return &badTimeState{} }

type badTimeState struct{ due int64 }

func (s *badTimeState) Apply(turn *actors.Turn, command, _ proto.Message) (bool, error) {
	if command == nil {
		panic("the due turn panics")
	}
	s.due = turn.Now() + 1000
	return true, nil
}

func (s *badTimeState) Assign(from actors.State) {
	if other, ok := from.(*badTimeState); ok {
		*s = *other
	}
}
func (s *badTimeState) Due() int64 { return s.due }
func (s *badTimeState) Append(b []byte) ([]byte, error) {
	return append(b, strconv.FormatInt(s.due, 10)...), nil
}

func (s *badTimeState) Decode(b []byte) (err error) {
	s.due, err = strconv.ParseInt(string(b), 10, 64)
	return err
}

// TestPanickingDueTurn checks that a panic in the turn that expires a state fails only the calls
// on that grain.
func TestPanickingDueTurn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		r := newRig(t, store, func(c *actors.Config) { c.Kinds = append(c.Kinds, badTime{}) })
		call := func() error {
			_, err := r.Runtime.Invoke(t.Context(), r.shardOf("a"), &actors.Operation{
				Kind: "badtime", Key: "a", Method: "m", Command: wrapperspb.String(""), Reply: wrapperspb.String(""),
			})
			return err
		}
		if err := call(); err != nil {
			t.Fatal(err)
		}
		epoch := r.epoch("a")
		time.Sleep(10 * time.Second)
		if err := call(); !errors.Is(err, failure.HandlerFailed) {
			t.Errorf("got %v", err)
		}
		if got, err := r.counter("a").Add(t.Context(), 1); got != 1 || err != nil {
			t.Errorf("another grain of the shard: %d, %v", got, err)
		}
		if r.epoch("a") != epoch {
			t.Error("the shard was restarted")
		}
		r.stopInBubble(t)
	})
}

// TestBadRecordFailsItsGrainAlone checks that a corrupt record fails only its own grain, even if
// that grain is loaded together with other grains.
func TestBadRecordFailsItsGrainAlone(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	first := newRig(t, store)
	if _, err := first.counter("{x}good").Add(t.Context(), 7); err != nil {
		t.Fatal(err)
	}
	epoch := first.epoch("{x}good")
	if err := first.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	verdicts := store.Commit(t.Context(), []storage.Batch{{Shard: first.shardOf("{x}"), Epoch: epoch, Records: []storage.Record{
		{Key: actors.StateKey("counter", "{x}bad"), Value: []byte{0xff}},
		{Key: actors.DedupKey("counter", "{x}worse", "id"), Value: []byte{0xff}},
	}}})
	if verdicts[0].Status != storage.Done {
		t.Fatal(verdicts)
	}
	r := newRig(t, store)
	hold := make(chan struct{})
	var held sync.Once
	store.set(func(f *faultStore) {
		f.read = func(uint32) error {
			held.Do(func() { <-hold })
			return nil
		}
	})
	blocker := begin(get(r, "{x}blocker")) // holds up the loader, so that the other grains load together
	await(r, "{x}", 1)
	bad := begin(get(r, "{x}bad"))
	worse := begin(func() (int64, error) { return r.counter("{x}worse").Once("id").Add(context.Background(), 1) })
	good := begin(get(r, "{x}good"))
	await(r, "{x}", 4)
	close(hold)
	<-blocker
	for name, c := range map[string]<-chan answer{"bad": bad, "worse": worse} {
		var e *failure.Error
		if got := <-c; !errors.As(got.err, &e) || e.Reason != failure.Internal || e.Retryable() {
			t.Errorf("%s: %+v", name, got)
		}
	}
	if got := <-good; got != (answer{7, nil}) {
		t.Errorf("good: %+v", got)
	}
}

// TestStopWhileRaising checks that Stop does not wait for a store that fails to raise an epoch.
func TestStopWhileRaising(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	store.OnRaise(failRaise)
	rt, err := actors.New(actors.Config{Store: store})
	if err != nil {
		t.Fatal(err)
	}
	if err := rt.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	claimed := make(chan error, 1)
	go func() { claimed <- rt.Activate(ctx, []actors.Claim{{Shard: 1, Epoch: 1}}) }()
	for rt.Serving(1) || !rt.Raising(1) {
		runtime.Gosched()
	}
	cancel()
	if err := <-claimed; !errors.Is(err, context.Canceled) {
		t.Errorf("activate: %v", err)
	}
	if err := rt.Stop(context.Background()); err != nil {
		t.Error(err)
	}
}

// TestRaisingAgainIsNotServing checks that an owned shard does not count as serving while it
// raises its epoch again.
func TestRaisingAgainIsNotServing(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	r := newRig(t, store)
	shard := r.shardOf("a")
	if _, err := r.counter("a").Add(t.Context(), 1); err != nil || !r.Serving(shard) {
		t.Fatal(err, r.Serving(shard))
	}
	store.OnRaise(failRaise)
	r.Crash(shard)
	for !r.Raising(shard) {
		runtime.Gosched()
	}
	if _, owned := r.Epoch(shard); !owned || r.Serving(shard) {
		t.Errorf("owned %v, serving %v", owned, r.Serving(shard))
	}
	store.OnRaise(nil)
	if _, err := r.counter("a").Add(t.Context(), 1); err != nil || !r.Serving(shard) {
		t.Errorf("afterwards: %v, serving %v", err, r.Serving(shard))
	}
}
