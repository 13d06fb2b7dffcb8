package postgres

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/quern-io/quern/storage"
)

var _ storage.Divided = (*Spread)(nil)

var errShardMoved = fmt.Errorf("%w: a shard has moved to another server during the read", ErrUnavailable)

// serverSnapshots is the snapshot of [Spread.IsolateServers].
type serverSnapshots struct {
	all []*readTransaction
	// missed is set once a read has gone to a server that has no snapshot.
	missed atomic.Bool
}

// of returns the snapshot of a server, or nil.
func (n *serverSnapshots) of(store *Store) *readTransaction {
	at := slices.IndexFunc(n.all, func(t *readTransaction) bool { return t.store == store })
	if at < 0 {
		n.missed.Store(true)
		return nil
	}
	return n.all[at]
}

// overlap reports whether two snapshots have the same shard, because it has moved between their moments.
func (n *serverSnapshots) overlap(shards uint32) bool {
	for shard := range shards {
		homes := 0
		for _, t := range n.all {
			if t.errs[shard] == nil {
				homes++
			}
		}
		if homes > 1 {
			return true
		}
	}
	return false
}

// IsolateServers implements [storage.Divided] with a transaction on each server that is up. It fails with ErrUnavailable if
// a shard moves meanwhile. As in [Store.Isolate], read gets no snapshot if a pool has no connection to spare.
func (s *Spread) IsolateServers(ctx context.Context, ready func() error, read func(context.Context) error) error {
	var up []*server
	for _, v := range s.view.Load().servers { // all callers enter in the same order, so none waits for a later one
		store := v.store.Load()
		if store == nil || v.problem() != nil {
			continue
		}
		if cap(store.isolating) == 0 {
			return read(ctx)
		}
		if err := store.isolating.enter(ctx); err != nil {
			return err
		}
		defer store.isolating.leave()
		up = append(up, v)
	}
	if len(up) > 1 {
		if err := ready(); err != nil {
			return err
		}
	}

	var holding sync.WaitGroup
	defer holding.Wait()
	release := make(chan struct{})
	defer close(release)
	snapshots := &serverSnapshots{all: make([]*readTransaction, len(up))}
	begun := make(chan error, 2*len(up)) // each server sends nil if it has its snapshot, and always its result
	for i, v := range up {
		holding.Go(func() {
			begun <- v.call(ctx, func(ctx context.Context, store *Store) error {
				return store.isolate(ctx, func(ctx context.Context) error {
					snapshots.all[i] = store.snapshotOf(ctx)
					begun <- nil
					<-release
					return nil
				})
			})
		})
	}
	for range up {
		if err := <-begun; err != nil {
			return err
		}
	}
	if snapshots.overlap(s.info.Shards) {
		return errShardMoved
	}
	err := read(storage.WithSnapshot(ctx, snapshots))
	if snapshots.missed.Load() {
		err = cmp.Or(err, errShardMoved)
	}
	return err
}
