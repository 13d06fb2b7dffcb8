//go:build system || long

package postgres_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

const openSnapshot = `BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1`

// TestOpenSnapshot checks that commits make no versions of a shard's row while the server cannot remove them,
// and that the shard's time stays exact for every reader.
func TestOpenSnapshot(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 2)
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	end := f.oldSnapshot(t, s)
	commitAt := func(shard uint32, time int64) {
		t.Helper()
		must(t, problem(t, s, "main"))
		wantCommit(t, s, storage.Batch{Shard: shard, Epoch: 5, Time: time}, storage.Done, nil)
	}
	wantTime := func(want int64) {
		t.Helper()
		if r, err := s.Raise(t.Context(), []storage.Raise{{Shard: 1}}); err != nil || r[0].Time != want {
			t.Errorf("raise: %+v, %v, want time %d", r, err, want)
		}
		must(t, s.Cut(t.Context(), func(_ context.Context, frozen storage.Frozen) error {
			if frozen.Shard == 1 && frozen.Time != want {
				t.Errorf("a cut has time %d, want %d", frozen.Time, want)
			}
			return nil
		}))
	}
	commitAt(1, 101)
	if !f.is(t, 0, `time = 100 FROM SCHEMA.shards WHERE shard = 1`) {
		t.Fatal("the commit has rewritten the shard's row")
	}
	wantTime(101)

	earlier := f.session(t, holding(s, "lone node"))
	commitAt(1, 102)
	if !f.is(t, 0, `time = 102 FROM SCHEMA.shards WHERE shard = 1`) {
		t.Error("a member of an earlier release cannot see the time")
	}
	_, err := earlier.Exec(t.Context(), `SELECT pg_advisory_unlock_all()`)
	must(t, errors.Join(err, s.Add(t.Context(), "pg2", f.url(1), allow)))
	commitAt(1, 103)
	must(t, postgres.Move(t.Context(), s, 1, "pg2"))
	wantTime(103)

	own(t, s, 2)
	commitAt(2, 104)
	end()
	eventually(t, func() bool {
		return f.is(t, 0, `time = 104 AND NOT EXISTS (SELECT FROM SCHEMA.commits WHERE time < 104) FROM SCHEMA.shards WHERE shard = 2`)
	})
	wantTime(103)
}

func TestFeedbackOfAStandbyIsNoOpenSnapshot(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	standby, err := f.servers[0].Standby(t.Context())
	must(t, err)
	t.Cleanup(func() { must(t, standby.Close()) })
	admin(t, standby, `ALTER SYSTEM SET hot_standby_feedback = on`, `ALTER SYSTEM SET wal_receiver_status_interval = '1h'`, `SELECT pg_reload_conf()`)
	eventually(t, func() bool {
		return f.is(t, 0, `EXISTS (SELECT FROM pg_stat_replication WHERE backend_xmin IS NOT NULL)`)
	})
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	f.exec(t, 0, manyTransactions)
	must(t, problem(t, s, "main"))
	wantCommit(t, s, storage.Batch{Shard: 1, Epoch: 5, Time: 101}, storage.Done, nil)
	if !f.is(t, 0, `time = 101 FROM SCHEMA.shards WHERE shard = 1`) {
		t.Error("the commit has left the shard's row alone, as during a long snapshot")
	}
}

func TestRejectedSweepIsReported(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	s := openSpread(t, postgres.Options{URL: f.url(0)})
	own(t, s, 1)
	f.session(t, `CREATE FUNCTION SCHEMA.keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'rows are kept'; END $$;
		CREATE TRIGGER keep BEFORE DELETE ON SCHEMA.commits EXECUTE FUNCTION SCHEMA.keep()`)
	for range 2 { // a commit that repeats its shard's time adds a row
		wantCommit(t, s, storage.Batch{Shard: 1, Epoch: 5, Time: 101}, storage.Done, nil)
	}
	reported := func() bool { return strings.Contains(strings.Join(s.Warnings(), "\n"), "rows are kept") }
	eventually(t, reported)
	f.session(t, `DROP TRIGGER keep ON SCHEMA.commits`)
	eventually(t, func() bool { return !reported() })
}
