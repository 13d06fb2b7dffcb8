package data_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/storage"
)

// switchedStore is a store whose orders a test can hide.
type switchedStore struct {
	*searchedStore

	hidden atomic.Bool
	merges atomic.Int64
}

func (s *switchedStore) Merge(ctx context.Context, m storage.Merge, found storage.MergeFunc) error {
	if s.hidden.Load() {
		return errors.ErrUnsupported
	}
	err := s.searchedStore.Merge(ctx, m, found)
	if err == nil {
		s.merges.Add(1)
	}
	return err
}

// TestOrdersChangeNoReply compares query methods and their watches with reads of each shard.
func TestOrdersChangeNoReply(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		store := &switchedStore{searchedStore: r.store}
		r.Env.Store = store
		r.deployViews(romeViews)
		names := []string{"page", "backward", "labels", "keys", "set", "skip"}
		watchers := make(map[string]*watcher)
		for _, name := range names {
			watchers[name] = r.watch(name, "")
			defer watchers[name].stop()
		}
		random, merged := rand.New(rand.NewPCG(1, 2)), make(map[string]bool)
		for range 40 {
			for range 5 {
				key := fmt.Sprint("k", random.IntN(30))
				r.set(key, order{City: []string{"Rome", "Oslo", "Bern"}[random.IntN(3)], Cents: random.Int64N(30), Labels: []string{key}})
				r.remove(fmt.Sprint("k", 1+random.IntN(60)))
			}
			bubble.Pass(time.Second)
			for _, name := range names {
				store.hidden.Store(true)
				want, wantErr := show.Call(t.Context(), r, "k0", name)
				store.hidden.Store(false)
				before := store.merges.Load()
				got, err := show.Call(t.Context(), r, "k0", name)
				if err := errors.Join(err, wantErr); err != nil || got != want || watchers[name].last() != want {
					t.Fatalf("%s: the reply is %s, %v, and the watch has %s; want %s", name, got, err, watchers[name].last(), want)
				}
				if store.merges.Load() > before {
					merged[name] = true
				}
			}
		}
		if len(merged) < len(names) {
			t.Errorf("only %q have read an order", slices.Sorted(maps.Keys(merged)))
		}
	})
}

func TestOrderFollowsTheDefinitionOfItsIndex(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		wantFirst := func(city string, keys ...string) {
			t.Helper()
			bubble.Pass(time.Minute)
			if n := searches(r, byCity, grains.Range[string]{From: &city}, keys...); n >= searchedShards {
				t.Errorf("the page of %s took %d searches", city, n)
			}
		}
		wantFirst("c3", "k03", "k13")
		r.Deploy(orders(grains.OnIndex(byCity, func(o *order) []string { return []string{strings.ToUpper(o.City)} })))
		wantFirst("C4", "k04", "k14")
		r.wantIn("c3", "")
		r.Deploy(orders())
		r.remove("k03")
		r.set("a", order{City: "c3"})
		bubble.Pass(time.Minute)
		r.Deploy(orders(cities))
		wantFirst("c3", "a", "k13")
		r.wantIn("C4", "")
	})
}

// TestOrdersChangeNoTotal compares totals of all sizes with reads of each shard. One grain has equal values.
func TestOrdersChangeNoTotal(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		store := &switchedStore{searchedStore: r.store}
		r.Env.Store = store
		r.Deploy(orders(invoiceLines))
		for i := range 100 {
			r.set(fmt.Sprint("k", i), invoiceIn(fmt.Sprint("c", i%10), fmt.Sprint(i, i+100, i+200)))
		}
		r.set("a", invoiceIn("twice", "5 5"))
		bubble.Pass(time.Minute)
		for _, test := range []struct {
			part  grains.Index[order, rank]
			small bool
		}{
			{byRank.Where("City", "=", "c3"), true},
			{byRank.Where("City", "=", "none"), true},
			{byRank.Where("City", "=", "twice"), true},
			{byRank.Where("City", "in", []string{"c1", "c7"}).Where("Cents", ">", 150), true},
			{byRank.Where("City", "<", "c8"), true},
			{byRank.Where("City", "<", "c9"), false},
			{byRank, false},
		} {
			totals := func() string {
				count, countErr := test.part.Count(t.Context(), r)
				groups, sumErr := test.part.SumBy(t.Context(), r, "Cents", "City")
				return fmt.Sprint(count, countErr, groups, sumErr)
			}
			store.hidden.Store(true)
			want := totals()
			store.hidden.Store(false)
			before := r.store.searches.Load()
			got := totals()
			if searches := r.store.searches.Load() - before; got != want || (searches < searchedShards) != test.small {
				t.Errorf("got %s with %d searches, want %s", got, searches, want)
			}
		}
	})
}
