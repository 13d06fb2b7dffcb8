package actors_test

import (
	"errors"
	"fmt"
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
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// endTogether acquires n locks whose leases all expire one second from now. The locks' keys are
// generated from the given format string.
func (r *rig) endTogether(t *testing.T, n int, format string) {
	t.Helper()
	var group sync.WaitGroup
	for i := range n {
		group.Go(func() {
			g, err := r.lock(fmt.Sprintf(format, i)).Grant(t.Context(), handles.LockOptions{Owner: "o", TTL: time.Second, Wait: -1})
			if err != nil || !g.Held {
				t.Errorf("%+v, %v", g, err)
			}
		})
	}
	group.Wait()
}

// TestBacklogsTakeTurns gives every shard more due timers than fit in the first page. It checks
// that the shards read the remaining pages alternately, so that calls can still read from the
// store. It also checks that no timer remains at the end.
func TestBacklogsTakeTurns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		r := newRig(t, store, withLock)
		r.endTogether(t, 64*64, "%d")
		time.Sleep(500 * time.Millisecond)
		var scans [64]atomic.Int32
		var later, crowded atomic.Int32
		store.set(func(f *faultStore) {
			f.scan = func(shard uint32) {
				if scans[shard].Add(1) == 2 {
					if int(later.Add(1)) > runtime.GOMAXPROCS(0)/2+1 {
						crowded.Add(1)
					}
					defer later.Add(-1)
				}
				time.Sleep(time.Millisecond)
			}
		})
		time.Sleep(2 * time.Second)
		if n := crowded.Load(); n > 0 {
			t.Errorf("%d shards have read their backlogs out of turn", n)
		}
		for shard := range r.shards {
			if pages, left := scans[shard].Load(), r.TimersAt(shard); pages < 2 || left > 0 {
				t.Errorf("shard %d has %d timers left after %d pages", shard, left, pages)
			}
		}
	})
}

// TestLockPassesOnAheadOfABacklog checks that a waiter gets a lock on time, even though the expiry
// of the lease is queued behind several seconds of other timers.
func TestLockPassesOnAheadOfABacklog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		r := newRig(t, store, withLock)
		r.endTogether(t, 4000, "{l}%d")
		const ttl = 1500 * time.Millisecond
		began := time.Now()
		r.hold(t, "{l}awaited", "holder", ttl)
		store.set(func(f *faultStore) {
			f.scan = func(uint32) { time.Sleep(130 * time.Millisecond) }
		})
		g := <-r.beginWait(t.Context(), "{l}awaited", "next")
		if took := time.Since(began); g.err != nil || !g.Held || took < ttl || took > ttl+200*time.Millisecond {
			t.Errorf("after %v: %+v", took, g)
		}
		if r.TimersAt(r.shardOf("{l}")) < 2000 {
			t.Error("there was no backlog")
		}
	})
}

// TestBacklogThatCannotBeRead checks that an unreadable backlog is retried only as often as the
// sweeper runs, and that the timers run once the backlog can be read.
func TestBacklogThatCannotBeRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var failing atomic.Int32 // how many more scans fail if they start past the beginning of a table
		store := faultstore.Durable(64)
		store.OnScan(func(scan faultstore.Scan) error {
			if len(scan.From) > 1 && failing.Add(-1) >= 0 {
				return errBroken
			}
			return scan.Do()
		})
		r := newRig(t, store, withLock)
		r.endTogether(t, 1000, "{l}%d")
		const failures = 20
		failing.Store(failures)
		time.Sleep(2 * time.Second)
		if left := failing.Load(); left <= 0 || left == failures {
			t.Errorf("it was asked for %d times within a second", failures-left)
		}
		time.Sleep(2 * time.Second)
		if left := r.TimersAt(r.shardOf("{l}")); left > 0 {
			t.Errorf("%d timers are left", left)
		}
	})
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
