package txn_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

type none = struct{}

type account struct {
	Balance int `json:",omitempty"`
	Notes   int `json:",omitempty"`
}

const noFunds = failure.Refusal("NO_FUNDS")

var (
	add     = grains.Write[int, int]("Account", "Add")
	balance = grains.Read[none, int]("Account", "Balance")
	notes   = grains.Read[none, int]("Account", "Notes")
	note    = grains.Write[none, none]("Account", "Note")
	// nap is a slow handler that takes the given time.
	nap = grains.Write[time.Duration, none]("Account", "Nap")

	byBalance = grains.NewIndex[account, int]("Account", "byBalance")
)

// accounts declares the kind Account with the given further parts.
func accounts(parts ...grains.Part[account]) *grains.Kind {
	return grains.New("Account", append(parts,
		grains.OnWrite(add, func(a *account, _ *grains.Turn, n int) (int, error) {
			a.Balance += n
			if a.Balance < 0 {
				return 0, noFunds
			}
			return a.Balance, nil
		}),
		grains.OnWrite(note, func(a *account, _ *grains.Turn, _ none) (none, error) {
			a.Notes++
			return none{}, nil
		}),
		grains.OnWrite(nap, func(_ *account, _ *grains.SlowTurn, d time.Duration) (none, error) {
			<-time.After(d)
			return none{}, nil
		}),
		grains.OnRead(balance, func(a *account, _ *grains.View, _ none) (int, error) { return a.Balance, nil }),
		grains.OnRead(notes, func(a *account, _ *grains.View, _ none) (int, error) { return a.Notes, nil }))...)
}

const shards = 4

// keyIn returns the nth key of a shard.
func keyIn(shard uint32, n int) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint("k", i); keyspace.Shard(key, shards) == shard {
			n--
			if n < 0 {
				return key
			}
		}
	}
}

// ann and amy are in shard 0, which is the usual home. The others have shards of their own.
var ann, amy, bob, cat = keyIn(0, 0), keyIn(0, 1), keyIn(1, 0), keyIn(2, 0)

// rig is a node in a bubble, on a store that outlives it.
type rig struct {
	*node.Node

	t     *testing.T
	store *faultstore.Store
	env   node.Environment
}

// inBubble runs a test on a node that has the given kinds, or else the plain accounts. Its store writes no joints, so
// transactions use holds, as they do between nodes.
func inBubble(t *testing.T, test func(*testing.T, *rig), kinds ...*grains.Kind) {
	t.Helper()
	onStore(t, false, test, kinds)
}

// withJoints is like inBubble, on a store that writes joints.
func withJoints(t *testing.T, test func(*rig), kinds ...*grains.Kind) {
	t.Helper()
	onStore(t, true, func(_ *testing.T, r *rig) { test(r) }, kinds)
}

// inEachWay runs a test with holds and with joints.
func inEachWay(t *testing.T, test func(*testing.T, *rig), kinds ...*grains.Kind) {
	t.Helper()
	t.Run("holds", func(t *testing.T) { inBubble(t, test, kinds...) })
	t.Run("joints", func(t *testing.T) { onStore(t, true, test, kinds) })
}

func onStore(t *testing.T, joints bool, test func(*testing.T, *rig), kinds []*grains.Kind) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{t: t, store: faultstore.Durable(shards)}
		r.store.OfferJoints(joints)
		r.store.KeepOpen()
		r.env.Store = r.store
		t.Cleanup(r.stop)
		r.deploy(kinds...)
		test(t, r)
	})
}

func (r *rig) stop() {
	if r.Node != nil {
		if err := r.Close(context.WithoutCancel(r.t.Context())); err != nil {
			r.t.Log(err) // some tests stop a node whose store is broken
		}
	}
	r.Node = nil
}

// deploy starts the node on a healthy store, after stopping the previous one.
func (r *rig) deploy(kinds ...*grains.Kind) {
	r.t.Helper()
	r.stop()
	r.store.OnCommit(nil)
	if kinds == nil {
		kinds = []*grains.Kind{accounts()}
	}
	cfg := node.Config{Node: "test", Store: node.StoreMemory, Shards: shards, Kinds: kinds}
	cfg.Logger = slog.New(slog.NewTextHandler(r.t.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	n, err := node.OpenIn(r.t.Context(), cfg, r.env)
	if err != nil {
		r.t.Fatal(err)
	}
	r.Node = n
}

// refuseShard makes the store refuse the commits of a shard, after it has accepted the given number.
func (r *rig) refuseShard(shard uint32, accepted int) {
	r.store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
		if b.Shard != shard {
			return storage.Done, true
		}
		accepted--
		if accepted >= 0 {
			return storage.Done, true
		}
		return storage.Refused, false
	})
}

// delayReads makes each read of a shard take some time. A try keeps its other holds while a grain is loaded.
func (r *rig) delayReads(shard uint32, d time.Duration) {
	r.store.OnRead(func(read faultstore.Read) error {
		if read.Shard == shard && !read.OfBlocks() {
			<-time.After(d)
		}
		return read.Do()
	})
}

func (r *rig) add(key string, n int) {
	r.t.Helper()
	if _, err := add.Call(r.t.Context(), r, key, n); err != nil {
		r.t.Fatal(err)
	}
}

// transfer returns a transaction whose home is ann's shard.
func (r *rig) transfer(from, to string, n int) *handles.Txn {
	txn := handles.NewTxn(r, ann)
	add.In(txn, from, -n)
	add.In(txn, to, n)
	return txn
}

func (r *rig) commit(txn *handles.Txn) {
	r.t.Helper()
	if err := txn.Commit(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
}

// want checks the reply of a read on each of some grains.
func (r *rig) want(m grains.ReadMethod[none, int], replies map[string]int) {
	r.t.Helper()
	for key, want := range replies {
		if got, err := m.Call(r.t.Context(), r, key, none{}); got != want || err != nil {
			r.t.Errorf("%s: got %d, %v; want %d", key, got, err, want)
		}
	}
}

// stored returns a record, or nil.
func (r *rig) stored(shard uint32, key []byte) (value []byte) {
	r.t.Helper()
	if err := r.store.Inner().Read(r.t.Context(), shard, [][]byte{key}, func(_ int, v []byte) { value = append(value, v...) }); err != nil {
		r.t.Fatal(err)
	}
	return value
}

// pass lets time pass in the bubble.
func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// start runs a function until it blocks, without letting time pass, and returns a channel for its result.
func start[T any](f func() T) chan T {
	done := make(chan T, 1)
	go func() { done <- f() }()
	synctest.Wait()
	return done
}

func wantError(t *testing.T, err, reason error, text string) {
	t.Helper()
	if !errors.Is(err, reason) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %v with %q", err, reason, text)
	}
}
