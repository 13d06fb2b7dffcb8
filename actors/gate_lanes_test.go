package actors_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// lanedStore has one shard in a lane of its own, whose server can go down.
type lanedStore struct {
	faultstore.Witness

	apart atomic.Uint32
	down  atomic.Bool
	back  chan struct{} // closed when the commits that hang may continue
}

func newLanedStore() *lanedStore {
	l := &lanedStore{Store: faultstore.Durable(64), back: make(chan struct{})}
	l.OnCommit(l.commit)
	l.OnRaise(l.raise)
	return l
}

func (l *lanedStore) Lane(shard uint32) int {
	if shard == l.apart.Load() {
		return storage.MaxLanes - 1
	}
	return 0
}

func (l *lanedStore) commit(call faultstore.Commit) []storage.Verdict {
	if l.down.Load() && slices.ContainsFunc(call.Batches, func(b storage.Batch) bool { return b.Shard == l.apart.Load() }) {
		<-l.back
	}
	return call.Do()
}

func (l *lanedStore) raise(call faultstore.Raise) (all []storage.Raised, err error) {
	for _, q := range call.Requests {
		raised := []storage.Raised{{Err: errBroken, Unknown: true}}
		if !l.down.Load() || q.Shard != l.apart.Load() {
			if raised, err = l.Inner().Raise(call.Context, []storage.Raise{q}); err != nil {
				return nil, err
			}
		}
		all = append(all, raised...)
	}
	return all, nil
}

// TestLanes checks that a server that is down delays neither the commits nor the raises of other servers'
// shards, and that its own shards continue when it is back.
func TestLanes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newLanedStore()
		r := newRig(t, store)
		add := func(key string) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := r.counter(key).Add(ctx, 1)
			return err
		}
		if r.shardOf("down") == r.shardOf("elsewhere") {
			t.Fatal("the keys share a shard")
		}
		store.apart.Store(r.shardOf("down"))
		store.down.Store(true)
		hanging := make(chan error)
		go func() { hanging <- add("down") }()
		synctest.Wait()
		err := add("elsewhere")
		close(store.back)
		if err := errors.Join(err, <-hanging); err != nil {
			t.Fatalf("while a commit of another lane hangs: %v", err)
		}

		r.RaiseEpochs(errBroken)
		synctest.Wait()
		if got := fmt.Sprint(add("elsewhere"), errors.Is(add("down"), failure.StoreUnavailable)); got != "<nil> true" {
			t.Errorf("while the epoch of another lane cannot be raised: %s", got)
		}
		store.down.Store(false)
		if err := add("down"); err != nil {
			t.Errorf("when the server is back: %v", err)
		}
	})
}

// TestServedShardDoesNotHoldUpOtherLanes checks that a node can take over a shard while it cannot raise
// the epoch of a shard that it still serves on a server that is down.
func TestServedShardDoesNotHoldUpOtherLanes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newLanedStore()
		r := newLeased(t, store, func(c *actors.Config) { c.Witness = store })
		r.serve(t, "down", 5, time.Hour)
		synctest.Wait()
		store.apart.Store(r.shardOf("down"))
		store.down.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		served := storage.Raise{Shard: r.shardOf("down"), Epoch: 9, From: 5}
		raised, err := r.Raise(ctx, []storage.Raise{served, {Shard: r.shardOf("elsewhere"), Epoch: 1}})
		if err != nil || !raised[0].Unknown || !raised[1].OK {
			t.Fatalf("while the server is down: %+v, %v", raised, err)
		}
		store.down.Store(false)
		if raised, err := r.Raise(ctx, []storage.Raise{served}); err != nil || !raised[0].OK {
			t.Errorf("when the server is back: %+v, %v", raised, err)
		}
	})
}

// TestRaiseBehindAnotherRaise requests an epoch while the raise to another epoch is still pending. The
// result must be that of the second request, or the node would serve under an epoch that the store lacks.
func TestRaiseBehindAnotherRaise(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		epoch, want uint64
		ok          bool
	}{{epoch: 7, want: 9}, {epoch: 9, want: 9, ok: true}, {epoch: 12, want: 12, ok: true}} {
		synctest.Test(t, func(t *testing.T) {
			store := newLanedStore()
			r := newLeased(t, store, func(c *actors.Config) { c.Witness = store })
			r.serve(t, "down", 5, time.Hour)
			synctest.Wait()
			shard := r.shardOf("down")
			store.apart.Store(shard)
			store.down.Store(true)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if raised, err := r.Raise(ctx, []storage.Raise{{Shard: shard, Epoch: 9, From: 5}}); err != nil || !raised[0].Unknown {
				t.Fatalf("while the server is down: %+v, %v", raised, err)
			}
			store.down.Store(false)
			raised, err := r.Raise(ctx, []storage.Raise{{Shard: shard, Epoch: c.epoch, From: 5}})
			if err != nil || raised[0].OK != c.ok || raised[0].Epoch != c.want || r.epoch("down") != c.want {
				t.Errorf("raise to %d: %+v, %v, and the shard has epoch %d; want OK=%t and epoch %d", c.epoch, raised, err, r.epoch("down"), c.ok, c.want)
			}
		})
	}
}

// An outage is a store error that says whether the store has logged it.
type outage bool

func (outage) Error() string  { return "the server is down" }
func (o outage) Logged() bool { return bool(o) }

// unscannable returns a store whose scans fail, except for those of the outbox, which tasks wait for.
func unscannable(err error) storage.Store {
	store := faultstore.Durable(4)
	store.OnScan(func(scan faultstore.Scan) error {
		if scan.From[0] == record.TableOutbox {
			return scan.Do()
		}
		return err
	})
	return store
}

// busyCounter is a kind that makes every shard read its task queue.
type busyCounter struct{ counter.Kind }

func (busyCounter) TaskNames() []string   { return []string{"Work"} }
func (busyCounter) Task(string) kind.Task { return nil }

// TestOutageIsNotLoggedByShards checks that shards log a failed read only if the store has not logged its cause.
func TestOutageIsNotLoggedByShards(t *testing.T) {
	t.Parallel()
	for _, logged := range []bool{false, true} {
		var log strings.Builder
		synctest.Test(t, func(t *testing.T) {
			newRig(t, unscannable(outage(logged)), func(c *actors.Config) {
				c.Kinds, c.Logger = []actors.Kind{busyCounter{}}, slog.New(slog.NewTextHandler(&log, nil))
			})
			time.Sleep(2 * time.Second)
		})
		for _, message := range []string{"cannot read the task queue", "cannot read timers"} {
			if strings.Contains(log.String(), message) == logged {
				t.Errorf("%q with Logged() = %t: the log is %.500s", message, logged, log.String())
			}
		}
	}
}
