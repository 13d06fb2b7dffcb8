package sim_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/quern-io/quern/grains"
)

// listAdverts is a query method. Its key is the prefix of a seller.
var listAdverts = grains.Read[none, advertList]("Advert", "List")

type advertList struct {
	IDs   map[string]int // of the seller's adverts, by their keys
	Count int64          // of the adverts of all sellers
	Tail  []string       // the keys of the seller's adverts, without the first tailSkip
}

const tailSkip = 2

func onListAdverts(_ *advert, q *grains.Query, _ none) (advertList, error) {
	ofSellers := byTown.Where("", ">=", advertWords[0])
	matches, _, err := ofSellers.Page(q, q, grains.Range[string]{}, 2*sellers*advertsPerSeller)
	if err != nil {
		return advertList{}, err
	}
	states := make(map[string]advert)
	for _, m := range matches {
		states[m.Key] = *m.State
	}
	tail, err := keysInTowns(q, q, q.Key(), advertWords, grains.Range[stall]{Skip: tailSkip, KeysOnly: true})
	if err != nil {
		return advertList{}, err
	}
	count, err := ofSellers.Count(q, q)
	return advertList{advertIDs(q.Key(), states), count, tail}, err
}

func advertIDs(prefix string, states map[string]advert) map[string]int {
	ids := make(map[string]int)
	for key, a := range states {
		if strings.HasPrefix(key, prefix) {
			ids[key] = a.ID
		}
	}
	return ids
}

// compareFirstReply requires that a new watcher, which shares the windows of the screen, sees all acknowledged writes.
func (s *seller) compareFirstReply(ctx context.Context, k *worker) error {
	for got, err := range listAdverts.Watch(ctx, k.client, s.prefix, none{}) {
		if want := advertIDs(s.prefix, s.adverts); err == nil && !maps.Equal(got.IDs, want) {
			k.load.world.violate("a new watcher got the adverts %v, want %v", got.IDs, want)
		}
		if want := wantInTowns(s.adverts, s.prefix, advertWords, tailSkip); err == nil && !slices.Equal(got.Tail, want) {
			k.load.world.violate("a new watcher got the keys %q after an offset, want %q", got.Tail, want)
		}
		return err
	}
	return nil
}

// A screen watches the adverts of a seller throughout the faults.
type screen struct {
	mu     sync.Mutex
	cancel context.CancelFunc // nil unless a watch is running
	last   advertList
}

// start starts a watch, unless one is running. A watch may fail before its first reply.
func (s *screen) start(k *worker, prefix string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cancel != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	replies := listAdverts.Watch(ctx, k.client, prefix, none{})
	go func() {
		defer s.stop()
		for got, err := range replies {
			if err == nil {
				s.show(k.load.world, got)
			}
		}
	}()
}

func (s *screen) show(w *world, got advertList) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, id := range got.IDs {
		if id < s.last.IDs[key] {
			w.violate("a watcher saw %s go from the ID %d back to %d", key, s.last.IDs[key], id)
		}
	}
	s.last = got
}

func (s *screen) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cancel != nil {
		s.cancel()
		s.cancel = nil
	}
}

// compare fails while a running watch lacks the reply for the given adverts of all sellers.
func (s *screen) compare(prefix string, states map[string]advert) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	want := advertList{advertIDs(prefix, states), int64(len(states)), wantInTowns(states, prefix, advertWords, tailSkip)}
	if s.cancel != nil && (!maps.Equal(s.last.IDs, want.IDs) || s.last.Count != want.Count || !slices.Equal(s.last.Tail, want.Tail)) {
		return fmt.Errorf("a watcher has the adverts %v, want %v", s.last, want)
	}
	return nil
}
