package txn_test

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/storage"
)

const secret = "12 Secret Street"

// address returns the secret, in a refusal if its request is true.
var address = grains.Read[bool, string]("Account", "Address")

func customers() *grains.Kind {
	return payments(grains.OnRead(address, func(_ *account, _ *grains.View, refuses bool) (string, error) {
		if refuses {
			return "", noFunds.Refuse(secret)
		}
		return secret, nil
	}))
}

// order commits a transaction with an idempotency key, which adds 1 to cat and reads an address.
func (r *rig) order(key string, refused bool) error {
	txn := handles.NewTxn(r, ann).IdempotencyKey("order of " + key)
	add.In(txn, cat, 1)
	address.In(txn, key, refused)
	return txn.Commit(r.t.Context())
}

// secrets returns the number of records that have the secret.
func (r *rig) secrets() (n int) {
	r.t.Helper()
	for shard := range uint32(shards) {
		err := r.Store.Inner().Scan(r.t.Context(), shard, []byte{0}, []byte{0xff}, func(_, value []byte) bool {
			if bytes.Contains(value, []byte(secret)) {
				n++
			}
			return true
		})
		if err != nil {
			r.t.Fatal(err)
		}
	}
	return n
}

func TestAPurgeErasesTheResultsOfTransactions(t *testing.T) {
	purges := map[string]func(r *rig, key string){
		"by a call": func(r *rig, key string) { write(r, erase, key, none{}) },
		"by a transaction": func(r *rig, key string) {
			txn := handles.NewTxn(r, keyIn(3, 0))
			erase.In(txn, key, none{})
			r.commit(txn)
		},
		"after a restart": func(r *rig, key string) {
			r.deploy(customers())
			write(r, erase, key, none{})
		},
	}
	for name, purge := range purges {
		for outcome, want := range map[string]error{"reply": nil, "refusal": noFunds} {
			t.Run(outcome+" "+name, func(t *testing.T) {
				atHomeAndAway(t, func(r *rig, key string) {
					r.deploy(customers())
					other, refused := keyIn(1, 5), want != nil
					for _, k := range []string{key, other} {
						if err := r.order(k, refused); !errors.Is(err, want) {
							r.t.Fatal(err)
						}
					}
					purge(r, key)
					wantError(r.t, r.order(key, refused), failure.Purged, "")
					if err := r.order(other, refused); !errors.Is(err, want) {
						r.t.Errorf("the retry of another customer's order: %v", err)
					}
					if n := r.secrets(); n != 1 {
						r.t.Errorf("%d records have an address, want only the other customer's", n)
					}
					if !refused {
						r.want(balance, map[string]int{cat: 2})
					}
				})
			})
		}
	}
}

func TestAPurgeErasesTheResultOfItsOwnTransaction(t *testing.T) {
	atHomeAndAway(t, func(r *rig, key string) {
		r.deploy(customers())
		txn := handles.NewTxn(r, ann).IdempotencyKey("farewell")
		last := address.In(txn, key, false)
		erase.In(txn, key, none{})
		r.commit(txn)
		if got, _ := last.Value(); got != secret {
			r.t.Errorf("got %q", got)
		}
		bubble.Pass(time.Second)
		if n := r.secrets(); n != 0 {
			r.t.Errorf("%d records have the address", n)
		}
	})
}

func TestAResultWithoutDataOfThePurgedGrainStays(t *testing.T) {
	atHomeAndAway(t, func(r *rig, key string) {
		r.deploy(customers())
		for range 2 {
			txn := handles.NewTxn(r, ann).IdempotencyKey("farewell")
			add.In(txn, cat, 1)
			erase.In(txn, key, none{})
			r.commit(txn)
			bubble.Pass(time.Second)
		}
		r.want(balance, map[string]int{cat: 1})
	})
}

func TestAPurgeSparesTheResultsOfLaterTransactions(t *testing.T) {
	atHomeAndAway(t, func(r *rig, key string) {
		r.deploy(customers())
		release := r.Store.HoldCommits()
		purged := start(func() error {
			_, err := erase.Call(r.t.Context(), r, key, none{})
			return err
		})
		ordered := start(func() error { return r.order(key, false) })
		release()
		err := errors.Join(<-purged, <-ordered)
		bubble.Pass(time.Second)
		if err := errors.Join(err, r.order(key, false)); err != nil {
			r.t.Error(err)
		}
	})
}

// The second transaction reaches bob before its home has stored the result of the first.
func TestAPurgeErasesAResultWhoseKeyWasMisused(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		ask := func(refuses bool) error {
			txn := handles.NewTxn(r, ann).IdempotencyKey("once")
			address.In(txn, bob, refuses)
			return txn.Commit(t.Context())
		}
		napped := start(func() error {
			_, err := nap.Call(t.Context(), r, bob, 10*time.Millisecond)
			return err
		})
		first := start(func() error { return ask(false) })
		second := start(func() error { return ask(true) })
		if err := errors.Join(<-napped, <-first); err != nil {
			t.Fatal(err)
		}
		wantError(t, <-second, failure.IDReused, "")

		write(r, erase, bob, none{})
		wantError(t, ask(false), failure.Purged, "")
		if n := r.secrets(); n != 0 {
			t.Errorf("%d records have the address", n)
		}
	}, customers())
}

func TestAPurgeThatFailsErasesNoResult(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		if err := r.order(bob, false); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(time.Second)
		r.refuseShard(1, 0)
		release := r.Store.HoldCommits()
		purged := start(func() error {
			_, err := erase.Call(t.Context(), r, bob, none{})
			return err
		})
		release()
		wantError(t, <-purged, failure.Overloaded, "")
		bubble.Pass(time.Second)
		if err := r.order(bob, false); err != nil {
			t.Error(err)
		}
	}, customers())
}

func TestAPurgeWaitsForTheHomeOfAResult(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		if err := r.order(bob, false); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(2 * time.Second)
		r.Store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
			if b.Shard == 0 {
				return storage.Refused, false
			}
			return storage.Done, true
		})
		write(r, erase, bob, none{})
		wantError(t, r.order(bob, false), failure.Overloaded, "")
		r.deploy(customers())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for r.secrets() > 0 && ctx.Err() == nil {
			bubble.Pass(time.Second)
		}
		if n := r.secrets(); n != 0 {
			t.Errorf("%d records have the address", n)
		}
	}, customers())
}

func TestAResultOrAReceiptDoesNotWriteAStateAgain(t *testing.T) {
	withJoints(t, func(r *rig) {
		write(r, add, bob, 1)
		commit := func(idempotencyKey string) {
			txn := handles.NewTxn(r, ann).IdempotencyKey(idempotencyKey)
			add.In(txn, cat, 1)
			balance.In(txn, bob, none{})
			r.commit(txn)
		}
		commit("sets the timers of the results")
		bubble.Pass(time.Minute)
		before := r.metric("quern_shard_commit_records_total")
		commit("counted")
		if got := r.metric("quern_shard_commit_records_total") - before; got != 4 {
			r.t.Errorf("got %v records, want the result, two receipts and the state of cat", got)
		}
	})
}
