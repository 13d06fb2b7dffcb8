package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
)

// maxHops limits how often a call follows a shard to another server.
const maxHops = 8

// home returns the server on which to look for a shard. Any server rejects a shard that does not exist.
func (s *Spread) home(shard uint32) *server {
	if int(shard) >= len(s.places) {
		return s.view.Load().servers[0]
	}
	p := &s.places[shard]
	if p.untraced.Load() {
		return s.view.Load().guess(shard)
	}
	return p.home.Load()
}

// guess returns the likely home of a shard whose last known home was removed. A server that is up would
// have claimed the shard in its last probe, so guess prefers the servers that are down, and among equals
// the planned home. A wrong guess is harmless, because only the home has the shard's row.
func (w *view) guess(shard uint32) *server {
	down := func(v *server) bool { return v.problem() != nil }
	planned := w.named(w.list.Homes[shard])
	if i := slices.IndexFunc(w.servers, down); i >= 0 && !down(planned) {
		return w.servers[i]
	}
	return planned
}

func isRowError(err error) bool {
	_, ok := errors.AsType[*rowError](err)
	return ok
}

// A job is a list of requests for different shards, which Spread.scatter sends to the shards' homes.
type job struct {
	shards []uint32
	// run executes the requests with the given indexes on one server, and stores their results.
	run func(ctx context.Context, store *Store, slice []int)
	// fail makes err the result of a request that did nothing. err returns the error in a result.
	fail func(i int, err error)
	err  func(i int) error
}

// scatter runs a job on all of its servers concurrently, and follows the shards that have moved.
func (s *Spread) scatter(ctx context.Context, j job) {
	all := make([]int, len(j.shards))
	for i := range all {
		all[i] = i
	}
	s.dispatch(ctx, j, all, maxHops)
}

func (s *Spread) dispatch(ctx context.Context, j job, requests []int, hops int) {
	byServer, homes := make(map[*server][]int, 1), make(map[uint32]*server, len(requests))
	for _, i := range requests {
		shard := j.shards[i]
		if homes[shard] == nil { // the requests for one shard must stay in order
			homes[shard] = s.home(shard)
		}
		byServer[homes[shard]] = append(byServer[homes[shard]], i)
	}
	var others sync.WaitGroup
	for v, slice := range byServer {
		if len(slice) == len(requests) {
			s.visit(ctx, j, v, slice, hops)
		} else {
			others.Go(func() { s.visit(ctx, j, v, slice, hops) })
		}
	}
	others.Wait()
}

// visit runs a slice of a job on one server.
func (s *Spread) visit(ctx context.Context, j job, v *server, slice []int, hops int) {
	began := time.Now()
	err := v.call(ctx, func(ctx context.Context, store *Store) error {
		j.run(ctx, store, slice)
		return nil
	})
	if err == nil {
		if slice = slices.DeleteFunc(slice, func(i int) bool { return !isRowError(j.err(i)) }); len(slice) == 0 {
			return
		}
		// A call that took this long has waited for a row that another transaction holds.
		waited := time.Since(began) >= s.options.LockTimeout
		if err := s.discover(ctx); err != nil || !s.view.Load().several() {
			return
		}
		shards := make([]uint32, len(slice))
		for n, i := range slice {
			shards[n] = j.shards[i]
		}
		var moved bool
		if moved, err = s.locate(ctx, v, shards, maxHops); hops == 0 || (!moved && waited) {
			err = errors.Join(err, fmt.Errorf("%w %s: a shard is moving, or its row is locked or missing", ErrServer, v.name))
		} else if moved || err == nil {
			s.dispatch(ctx, j, slice, hops-1)
			return
		}
	}
	for _, i := range slice {
		j.fail(i, err)
	}
}

// locate asks a server where shards are, follows the answers, and completes the moves that it finds
// unfinished. It reports whether any shard has left that server.
func (s *Spread) locate(ctx context.Context, from *server, shards []uint32, hops int) (moved bool, err error) {
	if v := from.store.Load().server.Load(); v != nil {
		from = v // the call may have started before the store had several servers
	}
	believed := make(map[uint32]int64, len(shards))
	for _, shard := range shards {
		if shard < s.info.Shards {
			believed[shard] = s.places[shard].believed()
		}
	}
	var homes []homeRow
	err = from.inTransaction(ctx, func(ctx context.Context, store *Store, tx pgx.Tx) (err error) {
		rows, _ := tx.Query(ctx, store.expand(`SELECT `+homeColumns+` FROM $homes WHERE shard = ANY($1) ORDER BY shard`), shards) // CollectRows returns the error
		homes, err = pgx.CollectRows(rows, pgx.RowToStructByPos[homeRow])
		return err
	})
	if err != nil {
		return false, err
	}
	left := make(map[string][]homeRow)
	for _, h := range homes {
		if h.Home == from.name {
			s.places[h.Shard].found(h.Generation, from, believed[h.Shard])
		} else {
			left[h.Home] = append(left[h.Home], h)
		}
	}
	for name, moves := range left {
		err = errors.Join(err, s.pursue(ctx, from, name, moves, hops))
	}
	return len(left) > 0, err
}

// pursue follows shards from one server to the server that is named in their rows.
func (s *Spread) pursue(ctx context.Context, from *server, name string, moves []homeRow, hops int) error {
	if s.view.Load().list.entry(name) == nil {
		from.probe(ctx) // the server was added moments ago
	}
	to := s.view.Load().named(name)
	if to == nil || hops == 0 {
		return fmt.Errorf("%w of shard %d: no server that responds knows where the shard is", ErrServer, moves[0].Shard)
	}
	shards := make([]uint32, len(moves))
	for i, h := range moves {
		shards[i] = h.Shard
		s.places[h.Shard].learn(h.Generation, to)
	}
	if err := to.call(ctx, func(ctx context.Context, store *Store) error { return store.arrive(ctx, moves) }); err != nil {
		return err
	}
	_, err := s.locate(ctx, to, shards, hops-1)
	return err
}

// pick returns the elements with the given indexes.
func pick[T any](all []T, indexes []int) []T {
	if len(indexes) == len(all) {
		return all
	}
	some := make([]T, len(indexes))
	for n, i := range indexes {
		some[n] = all[i]
	}
	return some
}

// verdicts runs requests that each get a verdict. The function run stores those of one server's requests.
func (s *Spread) verdicts(ctx context.Context, shards []uint32, run func(context.Context, *Store, []int, []storage.Verdict)) []storage.Verdict {
	all := make([]storage.Verdict, len(shards))
	s.scatter(ctx, job{
		shards: shards,
		run:    func(ctx context.Context, store *Store, slice []int) { run(ctx, store, slice, all) },
		fail:   func(i int, err error) { all[i] = storage.Verdict{Status: storage.Refused, Err: err} },
		err:    func(i int) error { return all[i].Err },
	})
	return all
}

// Commit makes one [Store.Commit] on each server that has any of the shards. A batch whose server is
// down is Refused with ErrServer, and a joint whose shards are on different servers with storage.ErrJoint.
func (s *Spread) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	shards := make([]uint32, len(batches))
	for i := range batches {
		shards[i] = batches[i].Shard
	}
	gated := slices.Compact(slices.Sorted(slices.Values(shards)))
	gated = slices.DeleteFunc(gated, func(shard uint32) bool { return shard >= s.info.Shards })
	for _, shard := range gated {
		s.places[shard].gate.RLock()
	}
	all := s.verdicts(ctx, shards, func(ctx context.Context, store *Store, slice []int, all []storage.Verdict) {
		commitWhole(func(some []storage.Batch) []storage.Verdict { return store.Commit(ctx, some) }, batches, slice, all)
	})
	for i, shard := range shards {
		if shard < s.info.Shards {
			s.places[shard].committed(&batches[i], all[i].Status)
		}
	}
	for _, shard := range gated {
		s.places[shard].gate.RUnlock()
	}
	return all
}

// Confirm implements [storage.Witness]; see [Store.Confirm].
func (s *Spread) Confirm(ctx context.Context, epochs []storage.ShardEpoch) []storage.Verdict {
	shards := make([]uint32, len(epochs))
	for i, e := range epochs {
		shards[i] = e.Shard
	}
	return s.verdicts(ctx, shards, func(ctx context.Context, store *Store, slice []int, all []storage.Verdict) {
		for n, v := range store.Confirm(ctx, pick(epochs, slice)) {
			all[slice[n]] = v
		}
	})
}

// Raise makes one [Store.Raise] on each server that has any of the shards. If the store has several servers,
// the results from a server that fails have Unknown set, and Raise itself does not fail.
func (s *Spread) Raise(ctx context.Context, requests []storage.Raise) ([]storage.Raised, error) {
	shards := make([]uint32, len(requests))
	for i := range requests {
		shards[i] = requests[i].Shard
		if shards[i] >= s.info.Shards {
			return nil, fmt.Errorf("%w: shard %d, shard count %d", ErrShard, shards[i], s.info.Shards)
		}
	}
	all := make([]storage.Raised, len(requests))
	fail := func(i int, err error) { all[i] = storage.Raised{Err: err, Unknown: true} }
	s.scatter(ctx, job{
		shards: shards, fail: fail, err: func(i int) error { return all[i].Err },
		run: func(ctx context.Context, store *Store, slice []int) {
			raised, err := store.Raise(ctx, pick(requests, slice))
			for n, i := range slice {
				if err != nil {
					fail(i, err)
					continue
				}
				all[i] = raised[n]
			}
		},
	})
	for _, r := range all {
		if r.Unknown && (!s.Several() || ctx.Err() != nil || errors.Is(r.Err, ErrClosed)) {
			return nil, r.Err
		}
	}
	return all, nil
}

// follow runs f on a shard's home, and runs f again if the shard has moved.
func (s *Spread) follow(ctx context.Context, shard uint32, f func(ctx context.Context, store *Store) error) (err error) {
	s.scatter(ctx, job{
		shards: []uint32{shard},
		run:    func(ctx context.Context, store *Store, _ []int) { err = f(ctx, store) },
		fail:   func(_ int, reason error) { err = reason },
		err:    func(int) error { return err },
	})
	return err
}

// Read is like [Store.Read] on the shard's home. It also returns ErrServer.
func (s *Spread) Read(ctx context.Context, shard uint32, keys [][]byte, found func(i int, value []byte)) error {
	return s.follow(ctx, shard, func(ctx context.Context, store *Store) error { return store.Read(ctx, shard, keys, found) })
}

// Scan is like [Store.Scan] on the shard's home. If the shard moves, the scan continues on the new home.
func (s *Spread) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return s.scan(ctx, shard, span{from: from, to: to}, yield)
}

// ScanBackward is like Scan, but calls yield in descending key order.
func (s *Spread) ScanBackward(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return s.scan(ctx, shard, span{from: from, to: to, backward: true}, yield)
}

func (s *Spread) scan(ctx context.Context, shard uint32, keys span, yield func(key, value []byte) bool) error {
	return s.follow(ctx, shard, func(ctx context.Context, store *Store) error { return store.scan(ctx, shard, &keys, yield) })
}
