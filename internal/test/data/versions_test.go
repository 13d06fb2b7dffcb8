package data_test

import (
	"context"
	"errors"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The two versions of a price look the same, but the first is in euros, and the second in cents.
type (
	euros struct{ Amount int64 }
	cents struct{ Amount int64 }
)

var (
	setPrice = grains.Write[int64, struct{}]("Price", "Set")

	byEuros = grains.NewIndex[euros, int64]("Price", "byAmount")
	byCents = grains.NewIndex[cents, int64]("Price", "byAmount")

	eurosPaid = grains.NewFeed[euros]("Price", "paid").Public()
	centsPaid = grains.NewFeed("Price", "paid", grains.UpgradeValue(1, func(old euros) (cents, error) {
		return cents{100 * old.Amount}, nil
	})).Public()

	inEuros = grains.New("Price",
		grains.OnWrite(setPrice, func(p *euros, t *grains.Turn, amount int64) (struct{}, error) {
			p.Amount = amount
			eurosPaid.Append(t, *p)
			return struct{}{}, nil
		}),
		grains.OnIndex(byEuros, func(p *euros) []int64 { return []int64{p.Amount} }),
	).Keeps(eurosPaid).TrackChanges()
	inCents = grains.New("Price",
		grains.OnWrite(setPrice, func(p *cents, _ *grains.Turn, amount int64) (struct{}, error) {
			p.Amount = amount
			return struct{}{}, nil
		}),
		grains.OnIndex(byCents, func(p *cents) []int64 { return []int64{p.Amount} }),
		grains.Upgrade(1, func(old *euros, p *cents) error {
			p.Amount = 100 * old.Amount
			return nil
		}),
	).Keeps(centsPaid).TrackChanges()
)

// first returns the first element of an iteration.
func first[T any](all iter.Seq2[T, error]) (one T, err error) {
	for one, err := range all {
		return one, err
	}
	return one, errors.New("the iteration is empty")
}

// withPrice runs a test on a node of the first version, which has stored a price of 12 euros.
func withPrice(t *testing.T, test func(context.Context, *rig)) {
	t.Helper()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		r.Deploy(inEuros)
		if _, err := setPrice.Call(ctx, r, "a", 12); err != nil {
			t.Fatal(err)
		}
		test(ctx, r)
	})
}

func TestLaterClientConverts(t *testing.T) {
	t.Parallel()
	withPrice(t, func(ctx context.Context, r *rig) {
		t := r.t
		match, err := first(grains.All[cents](ctx, r, "Price", grains.Range[string]{}))
		if err != nil || match.State.Amount != 1200 {
			t.Errorf("All: got %v, %v", match.State, err)
		}
		page, err := first(grains.Changes[cents](ctx, r, "Price", ""))
		if err != nil || page.Changes[0].State.Amount != 1200 {
			t.Errorf("Changes: got %v, %v", page, err)
		}
		entry, err := first(centsPaid.Follow(ctx, r, "a", 0))
		if err != nil || entry.Value.Amount != 1200 {
			t.Errorf("Follow: got %v, %v", entry, err)
		}
		_, err = keysOf(byCents.Find(ctx, r, 1200)) // the node's index has the value 12
		wantError(t, err, failure.StateTooNew, "version 1")
	})
}

func TestEarlierClientFails(t *testing.T) {
	t.Parallel()
	withPrice(t, func(ctx context.Context, r *rig) {
		t := r.t
		r.Deploy(inCents)
		_, err := first(grains.All[euros](ctx, r, "Price", grains.Range[string]{}))
		wantError(t, err, failure.InvalidField, "version 2")
		_, err = keysOf(byEuros.Find(ctx, r, 12))
		wantError(t, err, failure.InvalidField, "version 2")
		_, err = first(grains.Changes[euros](ctx, r, "Price", ""))
		wantError(t, err, failure.InvalidField, "version 2")
		_, err = first(eurosPaid.Follow(ctx, r, "a", 0))
		wantError(t, err, failure.InvalidField, "version 2")
	})
}

// The types of a program that does not declare the kind.
type (
	statedEuros struct{ Amount int64 }
	statedCents struct{ Amount int64 }
)

func (statedEuros) QuernVersion() int { return 1 }
func (statedCents) QuernVersion() int { return 2 }

func TestClientStatesItsVersion(t *testing.T) {
	t.Parallel()
	withPrice(t, func(ctx context.Context, r *rig) {
		t := r.t
		_, err := first(grains.All[statedCents](ctx, r, "Price", grains.Range[string]{}))
		wantError(t, err, failure.StateTooNew, "this node has version 1")
		r.Deploy(inCents)
		match, err := first(grains.All[statedCents](ctx, r, "Price", grains.Range[string]{}))
		if err != nil || match.State.Amount != 1200 {
			t.Errorf("got %v, %v", match.State, err)
		}
		_, err = first(grains.Changes[statedEuros](ctx, r, "Price", ""))
		wantError(t, err, failure.InvalidField, "this node has version 2")

		touch := grains.Write[int64, struct{}]("Other", "Touch")
		wrong := grains.New("Other", grains.OnWrite(touch, func(*statedCents, *grains.Turn, int64) (struct{}, error) { return struct{}{}, nil }))
		err = testnode.New(t).TryDeploy(wrong)
		if err == nil || !strings.Contains(err.Error(), "QuernVersion") {
			t.Errorf("a node with the wrong version has started: %v", err)
		}
	})
}

// TestUpgradeKeepsTheIndexes queries while another node, of the other version, owns the shard.
func TestUpgradeKeepsTheIndexes(t *testing.T) {
	t.Parallel()
	paid := grains.Upgrade(1, func(old, o *order) error {
		*o = *old
		o.Paid = true
		return nil
	})
	for _, versions := range [][]*grains.Kind{
		{orders(cities), orders(cities, paid.KeepsIndexes())},
		{orders(cities, paid.KeepsIndexes()), orders(cities)},
		{orders(cities), orders(cities, paid)},
		{orders(cities, paid), orders(cities)},
	} {
		bubble.Run(t, withShards(1), func(_ *testing.T, r *rig) {
			r.Deploy(orders(cities))
			r.set("a", order{City: "Oslo"})
			r.wantIn("Oslo", "a")
			r.Deploy(versions[0])
			bubble.Pass(time.Second)
			owner := r.sibling()
			owner.Deploy(versions[1])
			defer owner.Stop()
			bubble.Pass(time.Second)
			r.wantIn("Oslo", "a")
			owner.wantIn("Oslo", "a")
		})
	}
}

// TestUpgradeIsComparedForEachIndex queries a node of the first version while one of the second owns the shard. The
// upgrade changes one value of one index, and another index is empty at first.
func TestUpgradeIsComparedForEachIndex(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders(cities, debts, labels))
		r.set("a", order{City: "Oslo"})
		r.set("b", order{City: "Christiania"})
		bubble.Pass(time.Second)
		r.Deploy(orders(cities, debts, labels))
		bubble.Pass(time.Second)
		owner := r.sibling()
		owner.Deploy(orders(cities, debts, labels, renamed()))
		defer owner.Stop()
		owner.wantIn("Oslo", "a b")
		if n, err := byDebt.Count(t.Context(), r); n != 2 || err != nil {
			t.Errorf("the index that has not changed has %d entries, %v", n, err)
		}
		if keys, err := keysOf(byLabel.Scan(t.Context(), r, grains.Range[string]{})); keys != "" || err != nil {
			t.Errorf("the empty index has the grains %q, %v", keys, err)
		}
		owner.set("a", order{City: "Oslo", Labels: []string{"new"}})
		began := time.Now()
		_, err := first(invoke.FindGrains(t.Context(), r, &quernv1.KeyServiceFindRequest{Kind: "Order", StateVersions: []uint32{1}}))
		wantError(t, err, failure.StateTooNew, "needs the new type")
		if took := time.Since(began); took > 0 {
			t.Errorf("a list that the program cannot decode has failed after %v", took)
		}
		for _, index := range []grains.Index[order, string]{byCity, byLabel} {
			_, err := index.Count(t.Context(), r)
			wantError(t, err, failure.IndexNotReady, "the same version")
		}
	})
}

func TestAFailingIndexLeavesTheOthersInUse(t *testing.T) {
	t.Parallel()
	for cause, values := range map[string]func(*order) []string{
		"panicked": func(o *order) []string { return o.Labels[:1] },
		"too long": func(o *order) []string { return []string{strings.Repeat(o.City, 300)} },
		"too many": func(*order) (all []string) {
			for i := range 71 {
				all = append(all, strings.Repeat("x", i))
			}
			return all
		},
	} {
		for _, upgrade := range []grains.Part[order]{renamed(), renamed().KeepsIndexes()} {
			bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
				r.Deploy(orders(cities, debts))
				r.set("a", order{City: "Christiania"})
				bubble.Pass(time.Second)
				r.Deploy(orders(cities, debts))
				bubble.Pass(time.Second)
				owner := r.sibling()
				owner.Deploy(orders(grains.OnIndex(byLabel, values), cities, debts, ranks, upgrade))
				defer owner.Stop()
				bubble.Pass(5 * time.Second)
				owner.wantIn("Oslo", "a")
				if n, err := byDebt.Count(t.Context(), r); n != 1 || err != nil {
					t.Errorf("%s: on the old node, the unchanged index has %d entries, %v", cause, n, err)
				}
				if n, err := byRank.Count(t.Context(), owner); n != 1 || err != nil {
					t.Errorf("%s: the other new index has %d entries, %v", cause, n, err)
				}
				_, err := byLabel.Count(t.Context(), owner)
				wantError(t, err, failure.IndexNotReady, cause)
			})
		}
	}
}

func TestSampleCorrectsKeepsIndexes(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(_ *testing.T, r *rig) {
		r.Deploy(orders(cities))
		r.set("a", order{City: "Christiania"})
		r.wantIn("Christiania", "a")
		r.Deploy(orders(cities, renamed().KeepsIndexes()))
		r.wantIn("Oslo", "a")
	})
}

// TestUnstatedVersionLastsUntilTheNextUpgrade queries with a type that no declaration has, as a program of
// release 0.4.0 does with every type.
func TestUnstatedVersionLastsUntilTheNextUpgrade(t *testing.T) {
	t.Parallel()
	type unstated struct{ Amount int64 }
	withPrice(t, func(ctx context.Context, r *rig) {
		t := r.t
		match, err := first(grains.All[unstated](ctx, r, "Price", grains.Range[string]{}))
		if err != nil || match.State.Amount != 12 {
			t.Errorf("got %v, %v", match.State, err)
		}
		r.Deploy(inCents)
		_, err = first(grains.Changes[unstated](ctx, r, "Price", ""))
		wantError(t, err, failure.InvalidField, "does not state which version")
		found, err := first(invoke.FindGrains(ctx, r, &quernv1.KeyServiceFindRequest{Kind: "Price"}))
		if err != nil || found.GetStateVersion() != 2 {
			t.Errorf("a script got %v, %v", found, err)
		}

		other := newRig(t, 1) // has never had the first version
		other.Deploy(inCents)
		if _, err := keysOf(grains.All[unstated](ctx, other, "Price", grains.Range[string]{})); err != nil {
			t.Error(err)
		}
	})
}
