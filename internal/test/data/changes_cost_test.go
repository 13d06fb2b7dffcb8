package data_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// polledStore notes the shards that surveys read. It can plant a fault in the stamps.
type polledStore struct {
	*searchedStore

	mu     sync.Mutex
	read   map[uint32]bool
	frozen []storage.Stamp // if not nil, replaces the store's stamps
}

func (s *polledStore) Survey(ctx context.Context, probes []storage.Probe, found func(int, []byte, []byte)) error {
	s.mu.Lock()
	for _, p := range probes {
		s.read[p.Shard] = true
	}
	s.mu.Unlock()
	return s.searchedStore.Survey(ctx, probes, found)
}

func (s *polledStore) Stamps(ctx context.Context, prefixes [][]byte) ([]storage.Stamp, error) {
	if s.frozen != nil {
		return s.frozen, nil
	}
	return s.searchedStore.Stamps(ctx, prefixes)
}

// takeRead returns the shards that have been read since the last call.
func (s *polledStore) takeRead() []uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer clear(s.read)
	return slices.Sorted(maps.Keys(s.read))
}

// trackChanges deploys orders that track their changes on a polledStore.
func (r *searchedRig) trackChanges() *polledStore {
	store := &polledStore{searchedStore: r.store, read: make(map[uint32]bool)}
	r.Env.Store = store
	r.Deploy(orders().TrackChanges())
	bubble.Pass(time.Minute)
	return store
}

// catchUp follows the changes to their end. It returns the changed keys, and the last cursor.
func (r *rig) catchUp(after string) (keys []string, cursor string) {
	r.t.Helper()
	for page := (&quernv1.KeyServiceChangesResponse{Cursor: after}); ; {
		var err error
		if page, err = r.changes(page.GetCursor(), 0); err != nil {
			r.t.Fatal(err)
		}
		for _, c := range page.GetChanges() {
			keys = append(keys, c.GetKey())
		}
		if page.GetCaughtUp() {
			return keys, page.GetCursor()
		}
	}
}

func TestAPollReadsOnlyTheShardsThatHaveChanged(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newSearchedRig, func(t *testing.T, r *searchedRig) {
		store := r.trackChanges()
		_, cursor := r.catchUp("")
		if err := r.store.Compact(t.Context()); err != nil { // the next checkpoint is then far off
			t.Fatal(err)
		}
		cursor = wantChanges(t, r, cursor, "")
		store.takeRead()
		cursor = wantChanges(t, r, cursor, "")
		if read := store.takeRead(); len(read) > 0 {
			t.Errorf("an idle poll has read the shards %v", read)
		}
		r.set("k07", order{Cents: -1})
		wantChanges(t, r, cursor, "k07")
		if read, want := store.takeRead(), []uint32{keyspace.Shard("k07", searchedShards)}; !slices.Equal(read, want) {
			t.Errorf("a poll has read the shards %v, want %v", read, want)
		}
	})
}

// TestQuietShardsHideNoChange polls with several followers at different places, through checkpoints, deletions and restarts.
func TestQuietShardsHideNoChange(t *testing.T) {
	t.Parallel()
	for _, planted := range []bool{false, true} {
		bubble.Subtest(t, fmt.Sprint("stale stamps ", planted), func(t *testing.T) {
			r := newSearchedRig(t)
			store := r.trackChanges()
			if planted {
				store.frozen = slices.Repeat([]storage.Stamp{{Series: 1}}, searchedShards)
			}
			var followers [3]struct {
				cursor string
				unseen map[string]bool
			}
			for i := range followers {
				_, followers[i].cursor = r.catchUp("")
				followers[i].unseen = make(map[string]bool)
			}
			random, missed := rand.New(rand.NewPCG(1, 2)), false
			for step := range 300 {
				key := fmt.Sprint("new", random.IntN(20))
				r.set(key, order{Cents: int64(step + 1)})
				if random.IntN(4) == 0 {
					r.remove(key)
				}
				if step%100 == 99 {
					r.Deploy(orders().TrackChanges())
					bubble.Pass(time.Second)
				}
				for i := range followers {
					f := &followers[i]
					f.unseen[key] = true
					for range random.IntN(3) {
						var keys []string
						keys, f.cursor = r.catchUp(f.cursor)
						slices.Sort(keys)
						missed = missed || !slices.Equal(keys, slices.Sorted(maps.Keys(f.unseen)))
						clear(f.unseen)
					}
				}
			}
			if missed != planted {
				t.Errorf("a follower has got the wrong changes: %t", missed)
			}
		})
	}
}

func TestANewFollowerReadsOneShardAfterAnother(t *testing.T) {
	t.Parallel()
	const shards, grains, limit = 8, 800, 200
	bubble.Run(t, withShards(shards), func(t *testing.T, r *rig) {
		r.Deploy(orders().TrackChanges())
		r.fill(grains)
		bubble.Pass(time.Second)
		page, err := r.changes("", limit)
		from := make(map[uint32]bool)
		for _, c := range page.GetChanges() {
			from[keyspace.Shard(c.GetKey(), shards)] = true
		}
		if err != nil || len(page.GetChanges()) != limit || len(from) > 3 {
			t.Errorf("the page has %d changes from %d shards, %v", len(page.GetChanges()), len(from), err)
		}
		if rest, _ := r.catchUp(page.GetCursor()); len(rest) != grains-limit {
			t.Errorf("%d changes follow, want %d", len(rest), grains-limit)
		}
	})
}
