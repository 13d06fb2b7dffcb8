package sim_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
)

// Two bulletins are followed across a restore. Only the second one grows after the backup.
const keptBulletin, rewoundBulletin = "kept", "rewound"

// postUntil appends entries to a bulletin until it has at least n, and returns their number.
func (l *load) postUntil(key string, n uint64) (last uint64) {
	l.world.eventually("the bulletin has grown", func(ctx context.Context) (err error) {
		for last < n && err == nil {
			last, err = postBulletin.Call(ctx, l.clients[0], key, 1)
		}
		return err
	})
	return last
}

// An audience is the followers that stay connected during a restore. Those of keptBulletin must
// continue with the next entry, and those of rewoundBulletin must get CURSOR_AHEAD.
type audience struct {
	world *world
	// regrown is closed when the restored feeds are longer than before. Slow followers wait for that.
	regrown chan struct{}
	// These fields count the followers that have yet to reach the end of their feed before the
	// restore, and those that have yet to finish.
	behind, running atomic.Int32
}

// restoreWithFollowers restores the backup while each client has quick and slow followers. The
// argument is the length of keptBulletin.
func (l *load) restoreWithFollowers(kept uint64) bool {
	w := l.world
	a := &audience{world: w, regrown: make(chan struct{})}
	lengths := map[string]uint64{keptBulletin: kept, rewoundBulletin: l.postUntil(rewoundBulletin, 4)}
	for key, last := range lengths {
		for _, c := range l.clients {
			for _, slow := range []bool{false, true} {
				a.behind.Add(1)
				a.running.Add(1)
				go a.follow(c, key, last, slow)
			}
		}
	}
	if !w.eventually("the followers are up to date", noneLeft(&a.behind)) || !w.operator.restore() {
		return false
	}
	for key, last := range lengths {
		l.postUntil(key, last+1)
	}
	close(a.regrown)
	w.take(followedRestore)
	return w.eventually("each follower has continued or failed", noneLeft(&a.running))
}

// follow follows a feed up to the given entry, and checks what comes next.
func (a *audience) follow(c *client.Client, key string, last uint64, slow bool) {
	defer a.running.Add(-1)
	var seen uint64
	for ; seen == 0; pass(time.Second) { // as in followed.follow
		for e, err := range bulletins.Follow(context.Background(), c, key, 0) {
			lost := key == rewoundBulletin && seen == last
			switch {
			case err != nil && seen == 0:
				continue
			case lost && errors.Is(err, failure.CursorAhead):
				return
			case lost || err != nil || e.Seq != seen+1:
				a.world.violate("%s had %d entries before the restore, and a follower got entry %d, %v after entry %d", key, last, e.Seq, err, seen)
				return
			case e.Seq > last:
				return
			}
			if seen = e.Seq; e.Seq == last {
				a.behind.Add(-1)
				if slow {
					<-a.regrown
				}
			}
		}
	}
}

func noneLeft(followers *atomic.Int32) func(context.Context) error {
	return func(context.Context) error {
		if n := followers.Load(); n > 0 {
			return fmt.Errorf("%d followers are left", n)
		}
		return nil
	}
}
