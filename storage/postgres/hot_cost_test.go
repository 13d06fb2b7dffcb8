//go:build system

package postgres_test

import (
	"strings"
	"testing"

	"github.com/quern-io/quern/storage"
)

// TestRaiseSkipsOldVersions counts the index entries that a raise reads.
func TestRaiseSkipsOldVersions(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	f.oldSnapshot(t, s)
	f.heat(t, s, 5)
	f.exec(t, 0, strings.Repeat(`UPDATE SCHEMA.hot SET version = version - 1;`, 200))

	conn := f.session(t, `BEGIN; SET enable_seqscan = off; SET enable_bitmapscan = off; SET search_path = SCHEMA;
		UPDATE shards SET epoch = 6 WHERE shard = 1`)
	var read int
	must(t, conn.QueryRow(t.Context(), `SELECT pg_stat_get_xact_tuples_returned('hot_pkey'::regclass)`).Scan(&read))
	if read < 1 || read > 10 {
		t.Errorf("the raise read %d index entries for one record", read)
	}
}

// TestRaiseBesideALargeHotTable checks that a raise of several shards is split into transactions.
func TestRaiseBesideALargeHotTable(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	f.oldSnapshot(t, s)
	f.heat(t, s, 5)
	// With this fill factor, each row takes a page.
	f.exec(t, 0, `ALTER TABLE SCHEMA.hot SET (fillfactor = 10);
		INSERT INTO SCHEMA.hot SELECT 1, 'gone', repeat('v', 500)::bytea, n FROM generate_series(1, 9000) n;
		DELETE FROM SCHEMA.hot WHERE key = 'gone'`)

	raised, err := s.Raise(t.Context(), []storage.Raise{{Shard: 0, Epoch: 7}, {Shard: 1, Epoch: 8}, {Shard: 2, Epoch: 9}})
	must(t, err)
	for i := range 3 {
		if !raised[i].OK || raised[i].Epoch != uint64(7+i) {
			t.Errorf("shard %d: %+v", i, raised[i])
		}
	}
	if !f.is(t, 0, `(SELECT count(DISTINCT xmin::text) FROM SCHEMA.shards WHERE shard < 3) = 3`) {
		t.Error("the raises shared a transaction")
	}
	wantContents(t, s, 1, map[string]string{"k": "hot"})
}
