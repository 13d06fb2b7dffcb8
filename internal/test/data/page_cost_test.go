package data_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

// searchedStore is an embedded store that counts the searches in its snapshots. Like the store of a cluster, it is not
// exclusive.
type searchedStore struct {
	*embedded.Store

	searches atomic.Int64
}

func (s *searchedStore) count(ctx context.Context, searches int) {
	if storage.SnapshotOf(ctx) != nil {
		s.searches.Add(int64(searches))
	}
}

func (s *searchedStore) Info() storage.Info {
	info := s.Store.Info()
	info.Exclusive = false
	return info
}

// Close does nothing, so that the records outlive a deployment.
func (*searchedStore) Close(context.Context) error { return nil }

func (s *searchedStore) Survey(ctx context.Context, probes []storage.Probe, found func(int, []byte, []byte)) error {
	s.count(ctx, len(probes))
	return s.Store.Survey(ctx, probes, found)
}

func (s *searchedStore) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	s.count(ctx, 1)
	return s.Store.Scan(ctx, shard, from, to, yield)
}

func (s *searchedStore) Merge(ctx context.Context, m storage.Merge, found storage.MergeFunc) error {
	err := s.Store.Merge(ctx, m, found)
	if err == nil {
		s.count(ctx, len(m.Ranges))
	}
	return err
}

// searchedRig is a node on a searchedStore with 200 orders, half of which have the tag t.
type searchedRig struct {
	*rig

	store *searchedStore
}

const searchedShards = 32

func newSearchedRig(t *testing.T) *searchedRig {
	t.Helper()
	store, err := embedded.Open(t.Context(), embedded.Options{FS: vfs.NewMem(), Dir: "/data", Shards: searchedShards, CacheBytes: 1 << 20, TailBytes: 8 << 10})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close(context.Background()) })
	r := &searchedRig{newRig(t, searchedShards), &searchedStore{Store: store}}
	r.Env.Store = r.store
	r.Deploy(orders(cities, ranks))
	for i := range 100 {
		r.set(fmt.Sprintf("k%02d", i), order{City: fmt.Sprint("c", i%10), Cents: int64(i)})
		r.set(fmt.Sprintf("{t}%02d", i), order{City: "tagged", Cents: int64(i)})
	}
	return r
}

// searches returns the searches of a page, which must have the given keys.
func searches[K comparable](r *searchedRig, index grains.Index[order, K], in grains.Range[K], want ...string) int {
	r.t.Helper()
	before := r.store.searches.Load()
	matches, _, err := index.Page(r.t.Context(), r, in, len(want))
	var got []string
	for _, m := range matches {
		got = append(got, m.Key)
	}
	if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		r.t.Fatalf("the page has %q, %v; want %q", got, err, want)
	}
	return int(r.store.searches.Load() - before)
}

func TestPageInATagReadsEachStateOnce(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		in := grains.Range[string]{Tag: "t", From: new("{t}50")}
		if n := searches(r, grains.ByKey[order]("Order"), in, "{t}50", "{t}51", "{t}52"); n != 1 {
			t.Errorf("the page took %d searches, want 1", n)
		}
	})
}

func TestPageLooksUpNoMarkers(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		if n := searches(r, byCity, grains.Range[string]{}, "k00", "k10"); n != searchedShards+3 { // Page asks for one more match
			t.Errorf("the page took %d searches, want one for each shard and each state", n)
		}
	})
}

func TestRepeatedPagesDoNotSearchEachShard(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		for name, page := range map[string]func() int{
			"by key": func() int {
				return searches(r, grains.ByKey[order]("Order"), grains.Range[string]{From: new("k50")}, "k50", "k51")
			},
			"one value": func() int {
				return searches(r, byCity, grains.Range[string]{From: new("c3"), To: new("c3"), KeysOnly: true}, "k03", "k13")
			},
			"a set": func() int {
				some := byRank.Where("City", "in", []string{"c1", "c4", "none"})
				return searches(r, some, grains.Range[rank]{Backward: true}, "k94", "k91")
			},
		} {
			if n := page(); n < searchedShards {
				t.Errorf("%s: the first page took only %d searches", name, n)
			}
			for range 20 {
				page()
			}
			bubble.Pass(time.Second)
			if n := page(); n > 6 {
				t.Errorf("%s: a repeated page took %d searches, want one for each range and each state", name, n)
			}
		}
	})
}

func TestOneLongListingBuildsNoOrder(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		for in := (grains.Range[string]{}); ; {
			_, next, err := byCity.Page(t.Context(), r, in, 2)
			if err != nil {
				t.Fatal(err)
			}
			if next == "" {
				break
			}
			in.After = next
		}
		bubble.Pass(time.Second)
		if n := searches(r, byCity, grains.Range[string]{}, "k00"); n < searchedShards {
			t.Errorf("the next page took only %d searches", n)
		}
	})
}

func TestLookupsOfKeysBuildNoOrder(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		for range 20 {
			if _, err := grains.States[order](t.Context(), r, "Order", []string{"k01", "k02"}); err != nil {
				t.Fatal(err)
			}
		}
		for range 2 {
			if n := searches(r, grains.ByKey[order]("Order"), grains.Range[string]{}, "k00"); n < searchedShards {
				t.Errorf("a page took only %d searches", n)
			}
			bubble.Pass(time.Second)
		}
	})
}
