//go:build system || long

package postgres_test

import (
	"errors"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// own makes s the owner of a shard under epoch 5, and commits a record at time 100.
func own(t *testing.T, s storage.Store, shard uint32) {
	t.Helper()
	raise(t, s, storage.Raise{Shard: shard, Epoch: 5})
	b := batch(shard, 5, "k", "v")
	b.Time = 100
	wantCommit(t, s, b, storage.Done, nil)
}

// These statements simulate a server that lacks the last raise or the last commit of shard 1.
const (
	loseRaise  = `UPDATE SCHEMA.shards SET epoch = 4 WHERE shard = 1`
	loseCommit = `UPDATE SCHEMA.shards SET time = 99 WHERE shard = 1; DELETE FROM SCHEMA.commits WHERE shard = 1`
)

// withStandby starts a standby of the farm's first server, and returns it with a URL that lists both.
func (f farm) withStandby(t *testing.T, synchronous bool) (standby *pgproc.Server, url string) {
	t.Helper()
	standby, err := f.servers[0].Standby(t.Context())
	must(t, err)
	t.Cleanup(func() { must(t, standby.Close()) })
	if synchronous {
		admin(t, f.servers[0], `ALTER SYSTEM SET synchronous_standby_names = '*'`, `SELECT pg_reload_conf()`)
		eventually(t, func() bool { return f.is(t, 0, `sync_state = 'sync' FROM pg_stat_replication`) })
	}
	return standby, f.servers[0].URLWith(standby, "schema="+f.schema)
}

// TestOnlyServerPromoted promotes a real standby of a store's only server, which two members use.
func TestOnlyServerPromoted(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		synchronous  bool
		damage, says string
	}{
		"synchronous":   {synchronous: true},
		"asynchronous":  {says: "did not wait for a synchronous standby"},
		"wrong standby": {synchronous: true, damage: loseCommit, says: "lacks an acknowledged commit of shard 1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFarm(t, 1)
			standby, url := f.withStandby(t, c.synchronous)
			reloads := make(chan error, 2)
			o := postgres.Options{URL: url, OnLost: func(err error) { reloads <- err }}
			members := map[uint32]*postgres.Spread{1: openSpread(t, o), 2: openSpread(t, o)}
			for shard, s := range members {
				own(t, s, shard)
			}
			must(t, f.servers[0].Stop()) // waits until the standby has everything
			f.servers[0] = standby
			if c.damage != "" {
				// The members must not see the new primary before it is damaged.
				damagePromoted(t, f, c.damage)
			} else {
				admin(t, standby, `SELECT pg_promote()`)
			}
			if c.says == "" {
				for shard, s := range members {
					wantCommit(t, s, batch(shard, 5, "l", "v"), storage.Done, nil) // under the same epoch
					wantContents(t, s, shard, map[string]string{"k": "v", "l": "v"})
					raise(t, s, storage.Raise{Shard: shard + 2, Epoch: 1})
					must(t, problem(t, s, "main"))
				}
			} else {
				testLossAccepted(t, o, members, c.says)
			}
			if want := min(len(c.says), 2); len(reloads) != want || !f.is(t, 0, unchanged) {
				t.Errorf("%d reloads, want %d; or the format has changed", len(reloads), want)
			}
		})
	}
}

// damagePromoted promotes the farm's first server, and runs a statement before any member can use the store.
func damagePromoted(t *testing.T, f farm, statement string) {
	t.Helper()
	// Members reject a server whose commits are not durable.
	admin(t, f.servers[0], `ALTER SYSTEM SET synchronous_commit = off`, `SELECT pg_reload_conf()`)
	eventually(t, func() bool { return f.is(t, 0, `current_setting('synchronous_commit') = 'off'`) })
	admin(t, f.servers[0], `SELECT pg_promote()`)
	f.exec(t, 0, statement)
	admin(t, f.servers[0], `ALTER SYSTEM RESET synchronous_commit`, `SELECT pg_reload_conf()`)
	eventually(t, func() bool { return f.is(t, 0, `current_setting('synchronous_commit') = 'on'`) })
}

// testLossAccepted checks that all members stop by themselves, that a restart changes nothing, and that
// the restarted member can accept the loss for the others.
func testLossAccepted(t *testing.T, o postgres.Options, members map[uint32]*postgres.Spread, says string) {
	for shard, s := range members {
		eventually(t, func() bool { return errors.Is(s.Read(t.Context(), shard, nil, nil), postgres.ErrBackwards) })
		wantCommit(t, s, batch(shard, 5, "l", "v"), storage.Fenced, postgres.ErrBackwards)
		refused(t, s, storage.Raise{Shard: 3, Epoch: 1}, postgres.ErrBackwards)
	}
	wantError(t, problem(t, members[1], "main"), postgres.ErrBackwards, says)
	wantError(t, problem(t, members[2], "main"), postgres.ErrBackwards, "quern store accept main")

	restarted := openSpread(t, o)
	wantError(t, problem(t, restarted, "main"), postgres.ErrBackwards, "quern store accept main")
	refused(t, restarted, storage.Raise{Shard: 3, Epoch: 1}, postgres.ErrBackwards)
	_, err := restarted.Accept(t.Context(), "main")
	must(t, err)
	own(t, restarted, 3)
	for shard, s := range members {
		must(t, problem(t, s, "main"))
		wantCommit(t, s, batch(shard, 5, "l", "based on a lost commit"), storage.Fenced, postgres.ErrBackwards)
		refused(t, s, storage.Raise{Shard: shard, Epoch: 6, From: 5}, postgres.ErrBackwards)
		raise(t, s, storage.Raise{Shard: shard, Epoch: 6})
		wantCommit(t, s, batch(shard, 6, "l", "v"), storage.Done, nil)
		wantContents(t, s, shard, map[string]string{"k": "v", "l": "v"})
	}
	_, err = restarted.Accept(t.Context(), "main")
	wantError(t, err, postgres.ErrChange, "main has not lost commits")
}

// testAddAfterLoss checks that the first Add does not hide a loss that no call has noticed yet, whichever
// process adds the server.
func testAddAfterLoss(t *testing.T, all farm) {
	const says = "lacks an acknowledged commit of shard 1"
	for _, damage := range []string{loseRaise, loseCommit} {
		f := all.fresh()
		s := openSpread(t, f.options(nil))
		own(t, s, 1)
		f.exec(t, 0, damage)
		wantError(t, s.Add(t.Context(), "pg2", f.url(1), allow), postgres.ErrChange, says)
		wantError(t, openSpread(t, f.options(nil)).Add(t.Context(), "pg2", f.url(1), allow), postgres.ErrChange, "quern store accept main")
		if !f.is(t, 0, unchanged) {
			t.Error("a rejected Add has changed the store")
		}
		_, err := s.Accept(t.Context(), "main")
		must(t, err)
		must(t, s.Add(t.Context(), "pg2", f.url(1), allow))
		must(t, problem(t, s, "main"))
		wantCommit(t, s, batch(1, 5, "k", "based on a lost commit"), storage.Fenced, postgres.ErrBackwards)

		f = all.fresh()
		s = openSpread(t, f.options(nil))
		own(t, s, 1)
		f.exec(t, 0, damage)
		other := f.grow(t, f.options(nil))
		wantError(t, problem(t, s, "main"), postgres.ErrBackwards, says)
		wantError(t, problem(t, other, "main"), postgres.ErrBackwards, says)
		_, err = other.Accept(t.Context(), "main")
		must(t, errors.Join(err, problem(t, s, "main")))
		wantCommit(t, s, batch(1, 5, "k", "based on a lost commit"), storage.Fenced, postgres.ErrBackwards)
		raise(t, s, storage.Raise{Shard: 1, Epoch: 6})
	}
}

// testOpenOnWrongStandby simulates a process that opens a store of several servers through a standby that was
// promoted by mistake, and then reaches the real primary. The process must not judge the primary by the
// standby's timeline, because it would mark the primary as having lost commits.
func testOpenOnWrongStandby(t *testing.T, f farm) {
	first := f.grow(t, f.options(nil))
	own(t, first, 1)
	must(t, first.Close(t.Context()))
	f.exec(t, 0, `UPDATE SCHEMA.server SET lost = 'it is the wrong standby'`)
	s := openSpread(t, f.options(nil))
	wantError(t, problem(t, s, "main"), postgres.ErrBackwards, "wrong standby")
	postgres.RememberLaterTimeline(s)

	f.exec(t, 0, `UPDATE SCHEMA.server SET lost = ''`)
	must(t, problem(t, s, "main"))
	wantContents(t, s, 1, map[string]string{"k": "v"})
}

// TestAddAfterAsynchronousFailover checks that the first Add does not hide a failover from a process whose
// own commits have all survived it.
func TestAddAfterAsynchronousFailover(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1).andCommon(t)
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	must(t, errors.Join(f.servers[0].Stop(), f.servers[0].StartAs(t.Context(), "recovery.signal")))
	eventually(t, func() bool { return f.is(t, 0, `NOT pg_is_in_recovery()`) })
	wantError(t, openSpread(t, f.options(nil)).Add(t.Context(), "pg2", f.url(1), allow), postgres.ErrChange, "quern store accept main")
	wantError(t, problem(t, s, "main"), postgres.ErrBackwards, "did not wait for a synchronous standby")
}

// TestDoubtPrecedesFailover checks that a member does not continue on a new timeline for even one commit if
// another member has already found a commit missing.
func TestDoubtPrecedesFailover(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	standby, url := f.withStandby(t, true)
	o := postgres.Still(postgres.Options{URL: url + "&pool_max_conns=1"}, nil)
	first, second := openSpread(t, o), openSpread(t, o)
	own(t, first, 1)
	own(t, second, 2)
	must(t, f.servers[0].Stop())
	f.servers[0] = standby
	damagePromoted(t, f, loseCommit)
	wantError(t, problem(t, first, "main"), postgres.ErrBackwards, "lacks an acknowledged commit")
	wantCommit(t, second, batch(2, 5, "l", "v"), storage.Fenced, postgres.ErrBackwards)
}

// TestAcceptWithoutLocks checks that a role that may not read pg_locks can accept a loss, and gets a warning.
func TestAcceptWithoutLocks(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	admin(t, f.servers[0], `CREATE ROLE plain LOGIN`, `GRANT CREATE ON DATABASE quern TO plain`, `REVOKE SELECT ON pg_locks FROM PUBLIC`)
	s := openSpread(t, postgres.Still(postgres.Options{URL: f.servers[0].URLAs("plain", "", "quern", "schema="+f.schema)}, nil))
	own(t, s, 1)
	f.exec(t, 0, loseCommit)
	_, err := s.Accept(t.Context(), "main")
	must(t, errors.Join(err, problem(t, s, "main")))
	wantCommit(t, s, batch(1, 5, "k", "based on a lost commit"), storage.Fenced, postgres.ErrBackwards)
	if got := grantIn(t, s); got != `GRANT SELECT ON pg_locks TO "plain"; ` {
		t.Errorf("the advice is %q", got)
	}
}
