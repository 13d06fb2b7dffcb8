package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// inPlaceWrites is the workload for states that contain a map, a slice and a time. Every write
// modifies all three values in place. Many writes are then refused, fail, or leave a value that
// cannot be stored. Those writes must leave no trace, and the successful writes must survive every
// restart.
type inPlaceWrites struct {
	world *world
	of    furniture

	mu sync.Mutex
	// The IDs of this round's successful writes, by key.
	acknowledged map[string][]int
}

// furniture describes a kind that the workload inPlaceWrites can use.
type furniture struct {
	name  string
	stock func(ctx context.Context, to handles.Invoker, key, idempotencyKey string, in stocking) error
	// show returns the IDs in a grain's log. It also returns any contradiction in the
	// grain's state.
	show func(ctx context.Context, to handles.Invoker, key string) (ids []int, wrong string, err error)
}

// plainShelves describes the kind whose state is a Go struct.
var plainShelves = furniture{
	name: "shelf",
	stock: func(ctx context.Context, to handles.Invoker, key, id string, in stocking) error {
		_, err := once(stock, id).Call(ctx, to, key, in)
		return err
	},
	show: func(ctx context.Context, to handles.Invoker, key string) (ids []int, wrong string, err error) {
		s, err := showShelf.Call(ctx, to, key, none{})
		for _, e := range s.Log {
			ids = append(ids, e.ID)
		}
		return ids, s.Wrong + s.contradiction(), err
	},
}

const (
	shelfKeys = 3
	shelfBins = 4
)

// A shelf stores its history redundantly in three fields, so a field that was not rolled back
// contradicts the other two fields.
type shelf struct {
	Log     []stocking
	Bins    map[int]*bin
	Changed time.Time
	// The first contradiction that a write found.
	Wrong string
}

type bin struct{ IDs []int }

type stocking struct {
	ID   int
	At   time.Time
	Ends ending
	// The next write sets this flag.
	Followed bool
}

// An ending selects how a write ends after it has changed the state.
type ending int

const (
	endsWell ending = iota
	endsRefused
	endsInError
	endsUnstorable
)

var (
	stock     = grains.Write[stocking, none]("Shelf", "Stock")
	showShelf = grains.Read[none, shelf]("Shelf", "Show")
)

func shelfKind() *grains.Kind {
	return grains.New("Shelf", grains.OnWrite(stock, (*shelf).stock),
		grains.OnRead(showShelf, func(s *shelf, _ *grains.View, _ none) (shelf, error) { return *s, nil }))
}

func (s *shelf) stock(t *grains.Turn, in stocking) (none, error) {
	if s.Wrong == "" {
		s.Wrong = s.contradiction()
	}
	if s.Bins == nil {
		s.Bins = make(map[int]*bin)
	}
	if s.Bins[in.ID%shelfBins] == nil {
		s.Bins[in.ID%shelfBins] = new(bin)
	}
	if len(s.Log) > 0 {
		s.Log[len(s.Log)-1].Followed = true
	}
	b := s.Bins[in.ID%shelfBins]
	in.At = t.Now()
	s.Log = append(s.Log, in)
	b.IDs = append(b.IDs, in.ID)
	s.Changed = in.At
	switch in.Ends {
	case endsRefused:
		return none{}, declined
	case endsInError:
		return none{}, errors.New("the shelf is stuck")
	case endsUnstorable:
		s.Changed = s.Changed.AddDate(10_000, 0, 0)
	case endsWell:
	}
	return none{}, nil
}

func (s *shelf) contradiction() string {
	bins, changed := make(map[int][]int), time.Time{}
	for i, e := range s.Log {
		if e.Ends != endsWell || e.Followed != (i < len(s.Log)-1) || slices.Contains(bins[e.ID%shelfBins], e.ID) {
			return fmt.Sprintf("entry %d of %d in the log is %+v", i, len(s.Log), e)
		}
		bins[e.ID%shelfBins], changed = append(bins[e.ID%shelfBins], e.ID), e.At
	}
	for i, b := range s.Bins {
		if !slices.Equal(b.IDs, bins[i]) {
			return fmt.Sprintf("bin %d has %v, and the log says %v", i, b.IDs, bins[i])
		}
	}
	if len(s.Bins) != len(bins) || !s.Changed.Equal(changed) {
		return fmt.Sprintf("there are %d bins, changed at %v; the log says %d and %v", len(s.Bins), s.Changed, len(bins), changed)
	}
	return ""
}

func (l *inPlaceWrites) begin() int {
	l.acknowledged = make(map[string][]int) // a restore may have dropped the previous round's writes
	return 1
}

func (l *inPlaceWrites) operate(k *worker) {
	key := fmt.Sprint(l.of.name, k.IntN(shelfKeys))
	in := stocking{ID: k.newID(), Ends: oneOf(k.dice, endsWell, endsWell, endsWell, endsRefused, endsRefused, endsInError, endsUnstorable)}
	call := func(ctx context.Context, id string) error { return l.of.stock(ctx, k.client, key, id, in) }
	var r result
	if in.Ends == endsWell || in.Ends == endsRefused {
		r = k.write(call)
	} else { // make only one attempt, because this write would fail on every retry
		r = k.try(func(ctx context.Context) error { return call(ctx, "") })
	}
	switch {
	case (r.err == nil || errors.Is(r.err, failure.HandlerFailed)) && (r.err == nil) != (in.Ends == endsWell):
		l.world.violate("%s: the write %+v returned %v", key, in, r.err)
	case r.err == nil:
		l.mu.Lock()
		l.acknowledged[key] = append(l.acknowledged[key], in.ID)
		l.mu.Unlock()
	}
	pass(k.upTo(300 * time.Millisecond))
}

func (l *inPlaceWrites) check(c *client.Client) bool {
	return l.world.eventually("all shelves can be read", func(ctx context.Context) error {
		for i := range shelfKeys {
			key := fmt.Sprint(l.of.name, i)
			ids, wrong, err := l.of.show(ctx, c, key)
			if err != nil {
				return fmt.Errorf("%s: %w", key, err)
			}
			if wrong != "" {
				l.world.violate("%s: %s", key, wrong)
			}
			for _, id := range l.acknowledged[key] {
				if !slices.Contains(ids, id) {
					l.world.violate("%s: the acknowledged write %d is lost", key, id)
				}
			}
		}
		return nil
	})
}
