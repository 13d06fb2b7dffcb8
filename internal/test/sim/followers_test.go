package sim_test

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// followers is the workload for a feed that every client follows. Every client also watches the
// feed's newest entry. Each entry is the ID of the write that appended it. Writers, followers and
// watchers must all agree on which ID has which sequence number. They would disagree if one of
// them saw an entry that was undone later. No follower or watcher may end with an error, and each
// must reach the last entry.
type followers struct {
	world   *world
	clients []*client.Client

	rounds int
	round  *followed
	end    context.CancelFunc
}

// followed holds the observations of one round.
type followed struct {
	world *world
	key   string

	mu  sync.Mutex
	ids map[uint64]int // by sequence number
	// The last sequence number that each follower and each watcher has seen.
	reached []uint64
}

// A headline identifies an entry of the feed named bulletins.
type headline struct {
	Seq uint64
	ID  int
}

var (
	bulletins      = grains.NewFeed[int]("Bulletin", "entries").Public()
	postBulletin   = grains.Write[int, uint64]("Bulletin", "Post")
	latestBulletin = grains.Read[none, headline]("Bulletin", "Latest")
)

func bulletinKind() *grains.Kind {
	return grains.New("Bulletin",
		grains.OnWrite(postBulletin, func(_ *none, t *grains.Turn, id int) (uint64, error) {
			seq := bulletins.Append(t, id)
			if id%5 == 0 {
				return 0, declined
			}
			return seq, nil
		}),
		grains.OnRead(latestBulletin, func(_ *none, t *grains.View, _ none) (headline, error) {
			for e := range bulletins.Backward(t) {
				return headline{e.Seq, e.Value}, nil
			}
			return headline{}, nil
		}),
	).Keeps(bulletins)
}

func (s *followers) begin() int {
	s.rounds++
	r := &followed{world: s.world, key: fmt.Sprint("bulletin", s.rounds), ids: make(map[uint64]int), reached: make([]uint64, 2*len(s.clients))}
	var ctx context.Context
	ctx, s.end = context.WithCancel(context.Background())
	for i, c := range s.clients {
		go r.follow(ctx, c, 2*i)
		go r.watch(ctx, c, 2*i+1)
	}
	s.round = r
	return 1
}

// note checks an observation against the earlier ones.
func (r *followed) note(who string, h headline) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if id, known := r.ids[h.Seq]; known && id != h.ID || h.Seq > 0 && h.ID%5 == 0 {
		r.world.violate("%s: a %s saw the ID %d in entry %d, which is refused or differs from the known ID %d", r.key, who, h.ID, h.Seq, id)
	}
	r.ids[h.Seq] = h.ID
}

// reach records the progress of a follower or a watcher, and returns its previous position.
func (r *followed) reach(index int, seq uint64) (before uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before, r.reached[index] = r.reached[index], seq
	return before
}

// follow runs a follower. Until the first entry arrives, the follower is restarted after any
// error, because even a temporary error ends a follower that has not been accepted yet.
func (r *followed) follow(ctx context.Context, c *client.Client, index int) {
	for begun := false; ctx.Err() == nil && !begun; pass(time.Second) {
		for e, err := range bulletins.Follow(ctx, c, r.key, 0) {
			if err != nil {
				r.ended(ctx, "follower", begun, err)
				break
			}
			begun = true
			if before := r.reach(index, e.Seq); e.Seq != before+1 {
				r.world.violate("%s: a follower got entry %d after entry %d", r.key, e.Seq, before)
			}
			r.note("follower", headline{e.Seq, e.Value})
		}
	}
}

// watch is like the previous one, but runs a watcher.
func (r *followed) watch(ctx context.Context, c *client.Client, index int) {
	for begun := false; ctx.Err() == nil && !begun; pass(time.Second) {
		for h, err := range latestBulletin.Watch(ctx, c, r.key, none{}) {
			if err != nil {
				r.ended(ctx, "watcher", begun, err)
				break
			}
			if before := r.reach(index, h.Seq); begun && h.Seq <= before {
				r.world.violate("%s: a watcher saw entry %d after entry %d", r.key, h.Seq, before)
			}
			begun = true
			r.note("watcher", h)
		}
	}
}

func (r *followed) ended(ctx context.Context, who string, begun bool, err error) {
	if begun && ctx.Err() == nil {
		r.world.violate("%s: a %s ended with %v", r.key, who, err)
	}
}

func (s *followers) operate(k *worker) {
	h, r := headline{ID: k.newID()}, s.round
	posted := k.try(func(ctx context.Context) (err error) {
		h.Seq, err = postBulletin.Call(ctx, k.client, r.key, h.ID)
		return err
	})
	if posted.outcome == done {
		r.note("writer", h)
	}
	pass(k.upTo(300 * time.Millisecond))
}

func (s *followers) check(c *client.Client) bool {
	defer s.end()
	r := s.round
	return s.world.eventually("every follower and watcher has seen the last entry", func(ctx context.Context) error {
		last, err := latestBulletin.Call(ctx, c, r.key, none{})
		if err != nil {
			return err
		}
		r.note("reader", last)
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, seq := range r.reached {
			if seq != last.Seq {
				return fmt.Errorf("they have reached the entries %v of %d", r.reached, last.Seq)
			}
		}
		return nil
	})
}
