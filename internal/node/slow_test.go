package node_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A tally is the state of the kind Tally. The kind has a slow method, work, which runs a function
// supplied by the test.
type tally struct{ N int }

var (
	work  = grains.Write[string, int]("Tally", "Work")
	ask   = grains.Write[string, int]("Tally", "Ask") // sends the calling grain a message that invokes the Work method
	bump  = grains.Write[int, int]("Tally", "Bump")
	total = grains.Read[struct{}, int]("Tally", "Total")
)

func tallies(do func(t *grains.SlowTurn, in string) error) []*grains.Kind {
	return []*grains.Kind{grains.New("Tally",
		grains.OnWrite(work, func(s *tally, t *grains.SlowTurn, in string) (int, error) { s.N++; return s.N, do(t, in) }),
		grains.OnWrite(ask, func(_ *tally, t *grains.Turn, in string) (int, error) { work.Send(t, t.Key(), in); return 0, nil }),
		grains.OnWrite(bump, func(s *tally, _ *grains.Turn, n int) (int, error) { s.N += n; return s.N, nil }),
		grains.OnRead(total, func(s *tally, _ *grains.View, _ struct{}) (int, error) { return s.N, nil }))}
}

func takeTime(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keyAt returns a key that the node with the given number owns.
func keyAt(w *members, p *testnode.Process, number int, prefix string) string {
	w.Helper()
	for i := range 100 {
		op := handles.Operation{Method: invoke.CounterGet, Key: fmt.Sprint(prefix, i)}
		op.Request, op.Reply = &quernv1.CounterServiceGetRequest{Key: op.Key}, new(quernv1.CounterServiceGetResponse)
		if p.Invoke(w.Context(), &op) == nil && op.Origin.Node == fmt.Sprint("n", number) {
			return op.Key
		}
	}
	w.Fatalf("n%d owns no key", number)
	return ""
}

func wantTotal(t *testing.T, at handles.Invoker, key string, want int) {
	t.Helper()
	if n, err := total.Call(t.Context(), at, key, struct{}{}); n != want || err != nil {
		t.Errorf("%s has %d, %v; want %d", key, n, err, want)
	}
}

// TestInnerWritesOfAMessageAcrossNodes checks that the writes made by a message's handler are
// applied once, even though the message keeps failing for days.
func TestInnerWritesOfAMessageAcrossNodes(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		var days atomic.Int64
		w.now = func() time.Time { return time.Now().Add(time.Duration(days.Load()) * 25 * time.Hour) }
		w.kinds = tallies(func(t *grains.SlowTurn, to string) error {
			if days.Load() == 1 {
				return errors.New("too early")
			}
			_, bumped := bump.Call(t, t, to, 100)
			_, added := handles.NewCounter(t, to).Add(t, 100)
			if days.Load() < 2 {
				return errors.New("too late")
			}
			return errors.Join(bumped, added)
		})
		p := w.openAll("", "")[0]
		from, to := keyAt(w, p, 1, "from"), keyAt(w, p, 2, "to")
		if _, err := ask.Call(w.Context(), p, from, to); err != nil {
			w.Fatal(err)
		}
		for range 3 {
			w.pass(time.Second / 2)
			days.Add(1)
		}
		wantTotal(w.T, p, from, 1)
		wantTotal(w.T, p, to, 100)
		if n, err := handles.NewCounter(p, to).Get(w.Context()); n != 100 || err != nil {
			w.Errorf("the counter is %d, %v", n, err)
		}
	})
}

// TestHandlersCallEachOther makes slow handlers call each other in a cycle, and checks that
// exactly one of the calls fails within a second, which breaks the deadlock. Handlers that wait
// for each other in a chain without a cycle must not fail.
func TestHandlersCallEachOther(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		w.kinds = tallies(func(t *grains.SlowTurn, path string) (err error) {
			next, rest, nested := strings.Cut(path, ",")
			switch _ = takeTime(t, 50*time.Millisecond); {
			case next == "":
				err = takeTime(t, 2*time.Second)
			case nested:
				_, err = work.Call(t, t, next, rest)
			default:
				_, err = bump.Call(t, t, next, 1)
			}
			return err
		})
		p := w.openAll("", "")[0]
		a, b, c := keyAt(w, p, 1, "a"), keyAt(w, p, 2, "b"), keyAt(w, p, 1, "c")
		for name, row := range map[string]struct {
			calls     map[string]string
			deadlocks int32
		}{
			"one node":  {map[string]string{a: c, c: a}, 1},
			"two nodes": {map[string]string{a: b, b: a}, 1},
			"three":     {map[string]string{a: b, b: c, c: a}, 1},
			"nested":    {map[string]string{a: c + "," + b, b: a}, 1},
			"chain":     {map[string]string{a: b, b: c, c: ""}, 0},
		} {
			var deadlocks atomic.Int32
			var all sync.WaitGroup
			began := time.Now()
			for key, path := range row.calls {
				all.Go(func() {
					if _, err := work.Call(w.Context(), p, key, path); err != nil && strings.Contains(err.Error(), "DEADLOCK") {
						deadlocks.Add(1)
					} else if err != nil {
						w.Errorf("%s: %v", name, err)
					}
				})
			}
			all.Wait()
			if took := time.Since(began); deadlocks.Load() != row.deadlocks || row.deadlocks > 0 && took > time.Second {
				w.Errorf("%s: %d deadlocks after %v", name, deadlocks.Load(), took)
			}
		}
	})
}

// finishing returns a kind whose handler waits for the duration in its request, and then calls
// another slow handler.
func finishing(runs *atomic.Int32) []*grains.Kind {
	return tallies(func(t *grains.SlowTurn, in string) error {
		d, err := time.ParseDuration(in)
		if err != nil {
			return nil //nolint:nilerr // the inner call
		}
		runs.Add(1)
		if err := takeTime(t, d); err != nil {
			return err
		}
		_, err = work.Call(t, t, "{"+t.Key()+"}inner", "")
		return err
	})
}

// TestCloseLetsHandlersFinish checks that a standalone node lets slow handlers finish when the
// node closes. A handler that outlasts the shutdown timeout is interrupted, and the handler's
// caller is told to retry.
func TestCloseLetsHandlersFinish(t *testing.T) {
	t.Parallel()
	for takes, want := range map[string]error{"1.5s": nil, "28s": failure.Stopping} {
		synctest.Test(t, func(t *testing.T) {
			var runs atomic.Int32
			n, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory, Kinds: finishing(&runs)})
			if err != nil {
				t.Fatal(err)
			}
			var all sync.WaitGroup
			all.Go(func() {
				if _, err := work.IdempotencyKey("order-17").Call(t.Context(), n, "alice", takes); !errors.Is(err, want) {
					t.Errorf("a handler of %s: %v", takes, err)
				}
			})
			all.Go(func() {
				_ = takeTime(t.Context(), time.Second)
				if _, err := ask.Call(t.Context(), n, "carol", takes); err != nil {
					t.Errorf("a message during the stop: %v", err)
				}
				if _, err := work.Call(t.Context(), n, "bob", takes); !errors.Is(err, failure.Stopping) || failure.OutcomeOf(err) != failure.NotDone {
					t.Errorf("a call during the stop: %v", err)
				}
			})
			synctest.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
			defer cancel()
			began := time.Now()
			if err := n.Close(ctx); err != nil || want == nil && time.Since(began) > 2*time.Second {
				t.Errorf("Close took %v: %v", time.Since(began), err)
			}
			all.Wait()
			if runs.Load() != 1 {
				t.Errorf("%d handlers have begun", runs.Load())
			}
		})
	}
}

// TestLeavingLetsHandlersFinish checks that a node that leaves the cluster does not abort a slow
// handler in order to hand a shard to another node.
func TestLeavingLetsHandlersFinish(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		var runs atomic.Int32
		w.kinds = finishing(&runs)
		all := w.openAll("", "")
		key, ended := keyAt(w, all[0], 2, "k"), make(chan error)
		go func() { _, err := work.Call(w.Context(), all[0], key, "1.5s"); ended <- err }()
		w.pass(100 * time.Millisecond)
		ctx, cancel := context.WithTimeout(w.Context(), 25*time.Second)
		defer cancel()
		if err := errors.Join(all[1].Close(ctx), <-ended); err != nil || runs.Load() != 1 {
			w.Errorf("after %d runs: %v", runs.Load(), err)
		}
		wantTotal(w.T, all[0], key, 1)
	})
}
