//go:build system || long

package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/storagetest"
)

// TestCutAndRestore tests the store's part of backups. It stops a server last.
func TestCutAndRestore(t *testing.T) {
	t.Parallel()
	all := newFarm(t, 3)
	for name, test := range map[string]func(*testing.T, farm){
		"one moment": testCutIsOneMoment, "between homes": testCutBetweenHomes, "blocked": testBlockedCut,
		"lost commits": testCutOfLostCommits, "closed": testCloseEndsCut, "restore": testRestore, "bad restores": testBadRestores,
		"older copy": testCutIgnoresOlderCopy, "renew": testRenew, "two copies": testCopiesStayApart,
	} {
		t.Run(name, func(t *testing.T) { test(t, all.fresh()) })
	}
	t.Run("server down", func(t *testing.T) { testCutWhileDown(t, all.fresh()) })
}

// readAll returns the records of a cut by shard. The row of each shard is under the key "row".
func readAll(ctx context.Context, s storage.Cutter) (map[uint32]map[string]string, error) {
	var mu sync.Mutex
	all := make(map[uint32]map[string]string)
	err := s.Cut(ctx, func(_ context.Context, f storage.Frozen) error {
		found := map[string]string{"row": fmt.Sprint(f.Epoch, " at ", f.Time)}
		mu.Lock()
		_, twice := all[f.Shard]
		all[f.Shard] = found
		mu.Unlock()
		if twice {
			return fmt.Errorf("shard %d was read twice", f.Shard)
		}
		return f.Scan(func(key, value []byte) bool {
			found[string(key)] = string(value)
			return true
		})
	})
	if err == nil && len(all) != storagetest.Shards {
		err = fmt.Errorf("the cut has %d shards", len(all))
	}
	return all, err
}

// testCutIsOneMoment writes 1, 2, 3 and so on to three shards in rotation, each write after the previous one
// was acknowledged, while another process takes cuts and the shards move. At any one moment, the shards hold
// three consecutive numbers.
func testCutIsOneMoment(t *testing.T, f farm) {
	owner := f.grow(t, f.options(nil))
	var acked atomic.Int64
	write := func(ctx context.Context) {
		n := acked.Load() + 1
		if v := owner.Commit(ctx, []storage.Batch{batch(uint32(n%3), 1, "n", fmt.Sprint(n))})[0]; v.Status == storage.Done {
			acked.Store(n)
		}
	}
	for shard := range uint32(3) {
		raise(t, owner, storage.Raise{Shard: shard, Epoch: 1})
		if shard > 0 {
			must(t, postgres.Move(t.Context(), owner, shard, serverNames[shard]))
		}
	}
	for acked.Load() < 3 && t.Context().Err() == nil {
		write(t.Context())
	}
	var stop atomic.Bool
	var busy sync.WaitGroup
	defer busy.Wait()
	defer stop.Store(true)
	busy.Go(func() {
		for !stop.Load() {
			write(t.Context())
		}
	})
	other := openSpread(t, postgres.WithDistant(f.options(nil), "pg3"))
	for round := range 16 {
		if round == 6 {
			busy.Go(func() {
				for !stop.Load() {
					_ = postgres.Move(t.Context(), owner, rand.Uint32N(3), serverNames[rand.N(3)]) // a shard may already be there
				}
			})
		}
		before := acked.Load()
		all, err := readAll(t.Context(), other)
		must(t, err)
		var n [3]int64
		for shard := range n {
			n[shard], err = strconv.ParseInt(all[uint32(shard)]["n"], 10, 64)
			must(t, err)
		}
		if high := max(n[0], n[1], n[2]); high < before || high-min(n[0], n[1], n[2]) != 2 {
			t.Fatalf("cut %d has %v; %d was acknowledged before it", round, n, before)
		}
	}
}

// testCutBetweenHomes takes cuts after each step at which a move can be interrupted.
func testCutBetweenHomes(t *testing.T, f farm) {
	var crashAt string
	errCrash := errors.New("crash")
	s := f.grow(t, f.options(func(step string) error {
		if step == crashAt {
			return errCrash
		}
		return nil
	}))
	for i, step := range []string{"begun", "copied", "left", "arrived"} {
		shard := uint32(i)
		raise(t, s, storage.Raise{Shard: shard, Epoch: 7})
		b := batch(shard, 7, "k", step)
		b.Time = 99
		wantCommit(t, s, b, storage.Done, nil)
		crashAt = step
		wantError(t, postgres.Move(t.Context(), s, shard, "pg2"), errCrash, step)
		all, err := readAll(t.Context(), s)
		if want := map[string]string{"row": "7 at 99", "k": step}; err != nil || !maps.Equal(all[shard], want) {
			t.Errorf("after the step %q: %v, %v; want %v", step, all[shard], err, want)
		}
	}
}

// testCutIgnoresOlderCopy takes a cut while a shard is between two servers, and the third server has an
// older copy from an interrupted move. The cut must read the server that the shard has left last.
func testCutIgnoresOlderCopy(t *testing.T, f farm) {
	var at string
	s := f.grow(t, f.options(func(step string) error { return crashAt(at)(step) }))
	for i, c := range []struct {
		step  string // at which the move from main to pg2 is interrupted
		older int    // the server that keeps the older copy
	}{{"arrived", 0}, {"copied", 1}} {
		shard := uint32(i)
		raise(t, s, storage.Raise{Shard: shard, Epoch: 7})
		wantCommit(t, s, batch(shard, 7, "k", "old"), storage.Done, nil)
		at = c.step
		wantError(t, postgres.Move(t.Context(), s, shard, "pg2"), errCrash, at)

		raise(t, s, storage.Raise{Shard: shard, Epoch: 8})
		b := batch(shard, 8, "k", "new")
		b.Time = 99
		wantCommit(t, s, b, storage.Done, nil)
		at = "left"
		wantError(t, postgres.Move(t.Context(), s, shard, "pg3"), errCrash, at)
		if !f.is(t, c.older, fmt.Sprintf(`EXISTS (SELECT FROM SCHEMA.states WHERE shard = %d AND value = 'old')`, shard)) {
			t.Fatalf("%s does not have the older copy", serverNames[c.older])
		}

		all, err := readAll(t.Context(), s)
		if want := map[string]string{"row": "8 at 99", "k": "new"}; err != nil || !maps.Equal(all[shard], want) {
			t.Errorf("with an older copy on %s: %v, %v; want %v", serverNames[c.older], all[shard], err, want)
		}
	}
}

// testBlockedCut keeps a transaction open on one server. A cut must then release the other servers, and try again.
func testBlockedCut(t *testing.T, f farm) {
	s := f.grow(t, f.options(nil))
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	blocker, err := pgx.Connect(t.Context(), f.servers[2].URL())
	must(t, err)
	defer blocker.Close(context.WithoutCancel(t.Context()))
	_, err = blocker.Exec(t.Context(), "BEGIN; LOCK TABLE "+f.schema+".shards IN ROW SHARE MODE")
	must(t, err)
	done := make(chan error, 1)
	go func() {
		_, err := readAll(t.Context(), s)
		done <- err
	}()
	eventually(t, func() bool {
		return f.is(t, 2, `EXISTS (SELECT FROM pg_locks WHERE relation = 'SCHEMA.shards'::regclass AND NOT granted)`)
	})
	wantCommit(t, s, batch(1, 1, "k", "v"), storage.Done, nil)
	_, err = blocker.Exec(t.Context(), "ROLLBACK")
	must(t, errors.Join(err, <-done))
}

func testCutOfLostCommits(t *testing.T, f farm) {
	s := openSpread(t, f.options(nil))
	raise(t, s, storage.Raise{Shard: 1, Epoch: 7})
	_, err := readAll(t.Context(), s)
	must(t, err)
	f.exec(t, 0, `UPDATE SCHEMA.shards SET epoch = 6 WHERE shard = 1`)
	_, err = readAll(t.Context(), s)
	wantError(t, err, postgres.ErrBackwards, "shard 1")
}

// testCloseEndsCut closes the store while a cut is being read.
func testCloseEndsCut(t *testing.T, f farm) {
	s := open(t, postgres.Options{URL: f.url(0)})
	err := s.Cut(t.Context(), func(ctx context.Context, frozen storage.Frozen) error {
		return errors.Join(s.Close(ctx), frozen.Scan(func(_, _ []byte) bool { return true }))
	})
	wantError(t, err, postgres.ErrClosed, "")
}

func testCutWhileDown(t *testing.T, f farm) {
	s := f.grow(t, f.options(nil))
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	must(t, postgres.Move(t.Context(), s, 1, "pg2"))
	must(t, f.servers[2].Kill())
	_, err := readAll(t.Context(), s)
	must(t, err) // pg3 has no shards
	must(t, f.servers[1].Kill())
	_, err = readAll(t.Context(), s)
	wantError(t, err, postgres.ErrServer, "pg2")
}

// original returns a store in which each shard has its own epoch, time and records.
func original(t *testing.T) storage.Store {
	t.Helper()
	s := memory.New(storagetest.Shards)
	for shard := range uint32(storagetest.Shards) {
		raise(t, s, storage.Raise{Shard: shard, Epoch: uint64(shard) + 5})
		b := batch(shard, uint64(shard)+5, "", "empty key", "empty value", "", "\x00\xff\t\\N", "\n"+strings.Repeat("x", int(shard)))
		for i := 0; shard == 1 && i < 600; i++ { // several pages
			b.Records = append(b.Records, storage.Record{Key: fmt.Append(nil, i), Value: make([]byte, 8<<10)})
		}
		b.Time = int64(shard) + 100
		wantCommit(t, s, b, storage.Done, nil)
	}
	return s
}

// restore copies a store to the first servers of the farm.
func (f farm) restore(ctx context.Context, from storage.Store, servers int, progress func(uint32)) error {
	var others []postgres.Server
	for i := 1; i < servers; i++ {
		others = append(others, postgres.Server{Name: serverNames[i], URL: f.url(i)})
	}
	r, err := postgres.NewRestorer(ctx, f.url(0), others)
	if err != nil {
		return err
	}
	defer r.Close(context.WithoutCancel(ctx))
	return r.Load(ctx, from, progress)
}

func testRestore(t *testing.T, f farm) {
	from, sources := original(t), map[postgres.Source]bool{openSpread(t, f.options(nil)).Source(): true}
	for servers := 1; servers <= 2; servers++ {
		f = f.fresh()
		must(t, f.restore(t.Context(), from, servers, func(uint32) {}))
		if servers == 1 && !f.is(t, 0, unchanged) {
			t.Error("a store of one server does not have the first format")
		}
		s := openSpread(t, f.options(nil))
		status, toMove, err := s.Status(t.Context())
		if err != nil || toMove != 0 || len(status) != servers || status[0].Shards != storagetest.Shards/servers || s.Info().ClusterID != from.Info().ClusterID {
			t.Errorf("%d servers: %+v, %d to move, %v", servers, status, toMove, err)
		}
		all, err := readAll(t.Context(), s)
		must(t, err)
		for shard, got := range all {
			want := contents(t, from, shard)
			want["row"] = fmt.Sprint(shard+5, " at ", shard+100)
			if !maps.Equal(got, want) {
				t.Errorf("%d servers: shard %d has %d records and the row %s, want %d and %s", servers, shard, len(got), got["row"], len(want), want["row"])
			}
		}
		must(t, s.Add(t.Context(), "pg3", f.url(2), allow))
		raise(t, s, storage.Raise{Shard: 1, Epoch: 50})
		must(t, postgres.Move(t.Context(), s, 1, "pg3"))
		added := openSpread(t, postgres.Still(postgres.Options{URL: f.url(2)}, nil))
		wantContents(t, added, 1, contents(t, from, 1))
		if sources[s.Source()] || s.Source().Origin() == 0 || added.Source() != s.Source() {
			t.Errorf("the source is %q, and %q through an added server; other stores have %v", s.Source(), added.Source(), sources)
		}
		sources[s.Source()] = true
	}
}

// testCopiesStayApart restores a backup twice. The two stores have the same ID, and their servers have the
// same names, but neither store may use a server of the other.
func testCopiesStayApart(t *testing.T, f farm) {
	from, other := memory.New(storagetest.Shards), f.fresh()
	must(t, f.restore(t.Context(), from, 1, func(uint32) {}))
	must(t, other.restore(t.Context(), from, 2, func(uint32) {}))
	s := openSpread(t, f.options(nil))
	wantError(t, s.Add(t.Context(), "pg2", other.url(1), allow), postgres.ErrChange, "of pg2 belongs to another store")
	if !f.is(t, 0, unchanged) {
		t.Fatal("a rejected server has changed the store")
	}

	// The URL of pg2 starts to lead to the other store's pg2.
	must(t, s.Add(t.Context(), "pg2", f.url(1), allow))
	must(t, s.Close(t.Context()))
	admin(t, f.servers[1], `DROP SCHEMA `+f.schema+` CASCADE`, `ALTER SCHEMA `+other.schema+` RENAME TO `+f.schema)
	wantError(t, problem(t, openSpread(t, f.options(nil)), "pg2"), postgres.ErrOtherCluster, "restored from a backup")

	// A renewed copy has the same origin.
	f.exec(t, 1, fmt.Sprintf(`UPDATE SCHEMA.meta SET source = '%s-renewed'`, s.Source()))
	wantError(t, problem(t, openSpread(t, f.options(nil)), "pg2"), postgres.ErrOtherCluster, "restored from a backup")
}

// testRenew checks that each Renew gives the store a new source with the same origin, whether a node or a
// restore has created the store.
func testRenew(t *testing.T, created farm) {
	restored := created.fresh()
	must(t, restored.restore(t.Context(), memory.New(storagetest.Shards), 1, func(uint32) {}))
	for _, f := range []farm{created, restored} {
		first := openSpread(t, f.options(nil))
		sources := map[postgres.Source]bool{first.Source(): true}
		must(t, first.Close(t.Context()))
		for range 2 {
			s := open(t, postgres.Options{URL: f.url(0), Cluster: "blue"})
			must(t, errors.Join(s.Renew(t.Context()), s.Close(t.Context())))
			next := openSpread(t, f.options(nil))
			if got, origin := next.Source(), first.Source().Origin(); sources[got] || got.Origin() != origin {
				t.Errorf("the source is %q, want one with the origin %x that is not among %v", got, origin, sources)
			}
			sources[next.Source()] = true
			must(t, next.Close(t.Context()))
		}
	}
}

func testBadRestores(t *testing.T, f farm) {
	refuse := func(kind error, says string, others ...postgres.Server) {
		t.Helper()
		_, err := postgres.NewRestorer(t.Context(), f.url(0), others)
		wantError(t, err, kind, says)
	}
	used := f.fresh()
	member := openSpread(t, postgres.Options{URL: used.url(1)})
	refuse(postgres.ErrNotEmpty, "restore to pg2", postgres.Server{Name: "pg2", URL: used.url(1)})
	used.exec(t, 1, `drop schema SCHEMA cascade`)
	refuse(postgres.ErrTaken, "stop all nodes", postgres.Server{Name: "pg2", URL: used.url(1)})
	must(t, member.Close(t.Context()))
	refuse(postgres.ErrChange, "pg2 is the same PostgreSQL server as main", postgres.Server{Name: "pg2", URL: f.url(0)})
	refuse(postgres.ErrChange, "two servers are named main", postgres.Server{Name: "main", URL: f.url(1)})
	refuse(postgres.ErrChange, "contains a password", postgres.Server{Name: "pg2", URL: f.servers[1].URLAs("quern", "hunter2", "quern")})

	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	err := f.restore(ctx, original(t), 3, func(shards uint32) {
		if shards == storagetest.Shards-1 {
			interrupt()
		}
	})
	wantError(t, err, context.Canceled, "")
	for server := range f.servers {
		if !f.is(t, server, `to_regnamespace('SCHEMA') IS NULL`) {
			t.Errorf("the failed restores have left a schema on %s", serverNames[server])
		}
	}
	must(t, f.restore(t.Context(), original(t), 3, func(uint32) {}))
}
