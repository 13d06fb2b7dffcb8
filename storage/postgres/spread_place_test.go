//go:build system || long

package postgres_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/storagetest"
)

// testFewConnections counts a process's connections on the servers. It keeps several to a store's only
// server, but only one to each of several servers that it does not use.
func testFewConnections(t *testing.T, f farm) {
	url := func(server int) string {
		return f.url(server) + "&pool_max_conn_idle_time=300ms&pool_health_check_period=50ms&application_name=" + f.schema
	}
	await := func(s *postgres.Spread, want ...int) {
		t.Helper()
		for server, n := range want {
			eventually(t, func() bool {
				_, err := s.Clock(t.Context()) // every node calls it regularly
				return err == nil && f.is(t, server, fmt.Sprintf(`count(*) = %d FROM pg_stat_activity WHERE application_name = 'SCHEMA'`, n))
			})
		}
	}
	o := postgres.Still(postgres.Options{URL: url(0)}, nil)
	s := openSpread(t, o)
	await(s, 3, 0, 0) // half of pool_max_conns
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	must(t, s.Add(t.Context(), "pg2", url(1), allow))
	must(t, s.Add(t.Context(), "pg3", url(2)+"&pool_min_conns=2", allow))
	must(t, postgres.Move(t.Context(), s, 1, "pg2"))
	await(s, 1, 1, 3)
	wantCommit(t, s, batch(1, 1, "k", "v"), storage.Done, nil)
	must(t, s.Close(t.Context()))
	await(openSpread(t, o), 1, 1, 3)
}

// testReadyConnections checks that an owner has its connections before calls need them: when its pool
// becomes lean, and when its first shard moves to another server.
func testReadyConnections(t *testing.T, f farm) {
	var s *postgres.Spread
	wantReady := func(server string) {
		if n, _ := postgres.Conns(s, server); n < 4 {
			t.Errorf("%s has %d connections, want at least 4", server, n)
		}
	}
	o := f.options(func(step string) error {
		if step == "caught up" {
			wantReady("pg2")
		}
		return nil
	})
	o.Timeout = patience
	o.URL = f.servers[0].URL("schema=" + f.schema) // the default pool has room for old and new connections
	s = openSpread(t, o)
	own(t, s, 1)
	must(t, s.Add(t.Context(), "pg2", f.url(1), allow))
	eventually(t, func() bool {
		_, lean := postgres.Conns(s, "main")
		return lean
	})
	wantReady("main")
	must(t, postgres.Move(t.Context(), s, 1, "pg2"))
}

// testSpareConnections checks that a member admits its spare connections before calls need them, and again
// when they have been replaced.
func testSpareConnections(t *testing.T, f farm) {
	s := openSpread(t, postgres.Watchful(postgres.Options{URL: f.servers[0].URL("schema="+f.schema, "pool_health_check_period=250ms")}))
	for range 2 {
		began := time.Now()
		eventually(t, func() bool {
			if time.Since(began) > patience/4 { // counting the connections can hide them from the member
				postgres.Reconnect(s)
				began = time.Now()
			}
			return postgres.Admitted(t.Context(), s) >= 6
		})
		postgres.Reconnect(s)
	}
}

// testServersOfShards checks that a process reports the shards' servers only once all shards are at their
// planned homes, even if another process moves them.
func testServersOfShards(t *testing.T, f farm) {
	if got := openSpread(t, f.options(nil)).Servers(); got != nil {
		t.Errorf("a store of one server reports %v", got)
	}
	owner := f.grow(t, f.options(nil))
	leader := openSpread(t, f.options(nil))
	for shard := range uint32(storagetest.Shards) {
		raise(t, owner, storage.Raise{Shard: shard, Epoch: 1})
	}
	must(t, leader.Balance(t.Context()))
	if got := leader.Servers(); got != nil {
		t.Errorf("before the moves, the servers are %v", got)
	}
	postgres.Settle(t.Context(), owner)
	var want []int
	for shard := range uint32(storagetest.Shards) {
		want = append(want, slices.Index(serverNames, postgres.Home(owner, shard)))
	}
	if !slices.Contains(want, 2) {
		t.Fatalf("the shards are on the servers %v", want)
	}
	eventually(t, func() bool { return slices.Equal(leader.Servers(), want) })
	f.exec(t, 2, `UPDATE SCHEMA.server SET lost = 'a test says so'`)
	eventually(t, func() bool { return leader.Servers() == nil })
}

// testRemovedHome starts a process while the only row that it can read for a shard names a removed server.
func testRemovedHome(t *testing.T, f farm) {
	owner := f.grow(t, f.options(nil))
	for shard := range uint32(storagetest.Shards) {
		raise(t, owner, storage.Raise{Shard: shard, Epoch: 1})
		wantCommit(t, owner, batch(shard, 1, "k", "v"), storage.Done, nil)
	}
	must(t, owner.Balance(t.Context()))
	postgres.Settle(t.Context(), owner)
	must(t, owner.Drain(t.Context(), "pg3"))
	postgres.Settle(t.Context(), owner)
	must(t, owner.Remove(t.Context(), "pg3"))
	f.exec(t, 1, `UPDATE SCHEMA.server SET lost = 'a test says so'`)

	late := openSpread(t, f.options(nil))
	check := func(when string, wantToMove int) {
		t.Helper()
		servers, toMove, err := late.Status(t.Context())
		must(t, err)
		if servers[0].Shards != 4 || servers[1].Shards != 4 || toMove != wantToMove {
			t.Errorf("%s: %+v, and %d to move", when, servers, toMove)
		}
		for shard := range uint32(storagetest.Shards) {
			if servers[1].Problem != nil && postgres.Home(owner, shard) == "pg2" {
				wantError(t, late.Read(t.Context(), shard, nil, nil), postgres.ErrServer, "server pg2")
			} else {
				wantContents(t, late, shard, map[string]string{"k": "v"})
			}
		}
	}
	check("while pg2 is unavailable", 0)
	must(t, late.Drain(t.Context(), "pg2"))
	check("after its shards were planned for main", 4)
	f.exec(t, 1, `UPDATE SCHEMA.server SET lost = ''`)
	eventually(t, func() bool { return problem(t, late, "pg2") == nil })
	check("when pg2 is back", 4)
	f.exec(t, 0, `UPDATE SCHEMA.server SET lost = 'a test says so'`)
	if servers, _, err := late.Status(t.Context()); err != nil || servers[1].Shards != 4 {
		t.Errorf("the process still guesses while main is unavailable: %+v, %v", servers, err)
	}
}

// testAddAfterRestore checks that the table of a server that is added to a restored store does not
// contradict the others, and that a restored server is known to belong to a cluster.
func testAddAfterRestore(t *testing.T, f farm) {
	from := original(t)
	must(t, f.restore(t.Context(), from, 2, func(uint32) {}))
	err := openSpread(t, f.fresh().options(nil)).Add(t.Context(), "other", f.url(1), allow)
	wantError(t, err, postgres.ErrChange, "belongs to another cluster;")

	s := openSpread(t, f.options(nil))
	must(t, s.Add(t.Context(), "pg3", f.url(2), allow))
	if servers, toMove, err := s.Status(t.Context()); err != nil || servers[1].Shards != storagetest.Shards/2 || toMove != 0 {
		t.Errorf("status: %+v, %d to move, %v", servers, toMove, err)
	}
	f.exec(t, 1, `UPDATE SCHEMA.server SET lost = 'a test says so'`)
	_, err = s.Accept(t.Context(), "pg2")
	must(t, err)
	eventually(t, func() bool { return problem(t, s, "pg2") == nil })
	for shard := range uint32(storagetest.Shards) {
		wantContents(t, s, shard, contents(t, from, shard))
	}
}
