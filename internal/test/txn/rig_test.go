package txn_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/internal/test/rig/testnode"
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

// rig is a node with helpers for accounts.
type rig struct {
	*testnode.Rig

	t       *testing.T
	batches bool // see rig.Invoke
}

// withHolds runs a test on a node that has the given kinds, or else the plain accounts. Its store writes no joints, so
// transactions use holds, as they do between nodes.
func withHolds(t *testing.T, test func(*testing.T, *rig), kinds ...*grains.Kind) {
	t.Helper()
	bubble.Run(t, deployed(false, kinds), test)
}

// withJoints is like withHolds, on a store that writes joints. It runs the test twice: with single transactions, and
// with transactions in batches.
func withJoints(t *testing.T, test func(*rig), kinds ...*grains.Kind) {
	t.Helper()
	for name, batches := range map[string]bool{"single": false, "batches": true} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, deployed(true, kinds), func(_ *testing.T, r *rig) {
				r.batches = batches
				test(r)
			})
		})
	}
}

// inEachWay runs a test with holds and with joints.
func inEachWay(t *testing.T, test func(*testing.T, *rig), kinds ...*grains.Kind) {
	t.Helper()
	t.Run("holds", func(t *testing.T) { withHolds(t, test, kinds...) })
	t.Run("joints", func(t *testing.T) { withJoints(t, func(r *rig) { test(r.t, r) }, kinds...) })
}

// deployed returns a setup for bubble.Run.
func deployed(joints bool, kinds []*grains.Kind) func(*testing.T) *rig {
	return func(t *testing.T) *rig {
		t.Helper()
		r := &rig{Rig: testnode.On(t, faultstore.Durable(shards)), t: t}
		r.StopMayFail = true
		r.Store.OfferJoints(joints)
		r.deploy(kinds...)
		return r
	}
}

// deploy is like Deploy, but repairs the store between the two nodes. By default, it deploys the plain accounts.
// It waits until the shards have recorded their types, so that a fault of the store meets only the test's own commits.
func (r *rig) deploy(kinds ...*grains.Kind) {
	r.t.Helper()
	r.Stop()
	r.Store.OnCommit(nil)
	if kinds == nil {
		kinds = []*grains.Kind{accounts()}
	}
	r.Deploy(kinds...)
	synctest.Wait()
}

// refuseShard makes the store refuse the commits of a shard, after it has accepted the given number.
func (r *rig) refuseShard(shard uint32, accepted int) {
	r.Store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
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
	r.Store.OnRead(func(read faultstore.Read) error {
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
	if err := r.Store.Inner().Read(r.t.Context(), shard, [][]byte{key}, func(_ int, v []byte) { value = append(value, v...) }); err != nil {
		r.t.Fatal(err)
	}
	return value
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
