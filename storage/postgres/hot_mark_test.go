//go:build system

package postgres_test

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"testing"

	"github.com/quern-io/quern/docs"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// openCopy opens a copy of the tables meta and shards, and of the records that the given FROM clause selects.
func (f farm) openCopy(t *testing.T, records string) error {
	t.Helper()
	to := f.fresh()
	f.exec(t, 0, fmt.Sprintf(`create schema %s; CREATE TABLE %[1]s.meta AS TABLE SCHEMA.meta;
	CREATE TABLE %[1]s.shards AS TABLE SCHEMA.shards; CREATE TABLE %[1]s.states AS SELECT * FROM %s`, to.schema, records))
	s, err := postgres.Open(t.Context(), postgres.Options{URL: to.url(0)})
	if err != nil {
		return err
	}
	return s.Close(t.Context())
}

// TestCopyWithoutHotRecords checks that a copy of three tables is rejected if and only if it lacks records.
func TestCopyWithoutHotRecords(t *testing.T) {
	t.Parallel()
	const dumped = "ONLY SCHEMA.states"
	f := newFarm(t, 1)
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	end := f.oldSnapshot(t, s)
	f.heat(t, s, 5)
	for range 4 {
		wantCommit(t, s, batch(1, 5, "", "hot"), storage.Done, nil)
	}
	for _, key := range []string{"k", ""} {
		wantError(t, f.openCopy(t, dumped), postgres.ErrHalf, "table hot")
		must(t, f.openCopy(t, "SCHEMA.states"))
		b := batch(1, 5)
		b.Records = []storage.Record{{Key: []byte(key), Delete: true}}
		wantCommit(t, s, b, storage.Done, nil)
	}
	must(t, f.openCopy(t, dumped))

	f.heat(t, s, 5)
	raise(t, s, storage.Raise{Shard: 1, Epoch: 6})
	must(t, f.openCopy(t, dumped))

	f.heat(t, s, 6)
	end()
	eventually(t, func() bool {
		must(t, problem(t, s, "main"))
		wantCommit(t, s, batch(1, 6, "k", "cold"), storage.Done, nil)
		return f.is(t, 0, `NOT EXISTS (SELECT FROM SCHEMA.hot)`)
	})
	must(t, f.openCopy(t, dumped+" WHERE key <> 'k'")) // as after a later deletion
}

// TestAcceptLostHotRecords runs the statement that the error offers as a last resort.
func TestAcceptLostHotRecords(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	f.oldSnapshot(t, s)
	f.heat(t, s, 5)
	must(t, s.Close(t.Context()))
	f.exec(t, 0, `DELETE FROM SCHEMA.hot`)
	_, err := postgres.Open(t.Context(), postgres.Options{URL: f.url(0)})
	wantError(t, err, postgres.ErrHalf, "table hot")
	_, advice, found := strings.Cut(fmt.Sprint(err), ", run ")
	if !found {
		t.Fatalf("the error offers no statement: %v", err)
	}
	f.exec(t, 0, advice)
	opened(t, postgres.Options{URL: f.url(0)})
}

// TestCopyWithSelect copies each table with a query. A query of states also returns the rows of hot, so the copy
// has those records twice.
func TestCopyWithSelect(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	to := f.fresh()
	s := openSpread(t, f.options(nil))
	empty := openSpread(t, to.options(nil))
	own(t, s, 1)
	f.oldSnapshot(t, s)
	f.heat(t, s, 5)
	must(t, errors.Join(problem(t, empty, "main"), empty.Close(t.Context()))) // creates the table hot
	for _, table := range []string{"meta", "shards", "states", "hot"} {
		f.exec(t, 0, fmt.Sprintf(`DELETE FROM %s.%s; INSERT INTO %[1]s.%[2]s SELECT * FROM SCHEMA.%[2]s`, to.schema, table))
	}
	_, err := postgres.Open(t.Context(), postgres.Options{URL: to.url(0)})
	wantError(t, err, postgres.ErrHalf, "copied with SELECT")
	if err == nil {
		return
	}
	_, advice, _ := strings.Cut(err.Error(), ", run ")
	to.exec(t, 0, advice)
	copied := opened(t, postgres.Options{URL: to.url(0)})
	raise(t, copied, storage.Raise{Shard: 1, Epoch: 6})
	wantContents(t, copied, 1, map[string]string{"k": "hot"})

	// CREATE TABLE AS copies neither the inheritance nor the primary keys.
	to.exec(t, 0, `ALTER TABLE SCHEMA.hot NO INHERIT SCHEMA.states; ALTER TABLE SCHEMA.states DROP CONSTRAINT states_pkey`)
	_, err = postgres.Open(t.Context(), postgres.Options{URL: to.url(0)})
	wantError(t, err, postgres.ErrHalf, "does not inherit")
	b := batch(1, 6, "k", "v")
	b.Time = 100
	wantError(t, copied.Commit(t.Context(), []storage.Batch{b})[0].Err, postgres.ErrUnavailable, "lacks its primary key")
}

// TestVacuumIsNoSnapshot checks that records do not become hot during a VACUUM, which keeps no row versions.
func TestVacuumIsNoSnapshot(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	f.exec(t, 0, `CREATE ROLE plain LOGIN; GRANT CREATE ON DATABASE quern TO plain;
	CREATE TABLE other WITH (fillfactor = 10) AS SELECT generate_series(1, 30000)`)
	s := openSpread(t, postgres.Still(postgres.Options{URL: f.servers[0].URLAs("plain", "", pgproc.Role, "schema="+f.schema)}, nil))
	slow := f.session(t, `SET vacuum_cost_delay = 100; SET vacuum_cost_limit = 1`)
	vacuum := slow.PgConn().Exec(t.Context(), `VACUUM other`)
	const running = `EXISTS (SELECT FROM pg_stat_progress_vacuum WHERE relid = 'other'::regclass)`
	eventually(t, func() bool { return f.is(t, 0, running) })
	f.exec(t, 0, manyTransactions)
	must(t, problem(t, s, "main"))
	if !f.is(t, 0, running+` AND to_regclass('SCHEMA.hot') IS NULL`) {
		t.Error("the table hot was created, or the VACUUM has ended early")
	}
	f.oldSnapshot(t, s)
	if !f.is(t, 0, `to_regclass('SCHEMA.hot') IS NOT NULL`) {
		t.Error("the VACUUM hides an old snapshot")
	}
	f.exec(t, 0, `SELECT pg_cancel_backend(pid) FROM pg_stat_progress_vacuum WHERE relid = 'other'::regclass`)
	_ = vacuum.Close()
}

// TestErasureAsDocumented runs the statements of the manual, with and without the table hot, and then looks for
// a deleted value in the files of the tables.
func TestErasureAsDocumented(t *testing.T) {
	t.Parallel()
	page, err := fs.ReadFile(docs.Pages, "reference/erasure.md")
	must(t, err)
	statements := regexp.MustCompile("VACUUM FULL[^`]*").FindAllString(string(page), -1)
	f := newFarm(t, 1)
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	operator := f.session(t, `SELECT 1`)
	const stored = `EXISTS (SELECT FROM pg_class WHERE relnamespace = 'SCHEMA'::regnamespace AND relkind = 'r'
	AND position('a secret' IN pg_read_binary_file(pg_relation_filepath(oid))) > 0)`
	for _, hot := range []bool{false, true} {
		end := func() {}
		if hot {
			end = f.oldSnapshot(t, s)
			f.heat(t, s, 5)
		}
		wantCommit(t, s, batch(1, 5, "k", "a secret"), storage.Done, nil)
		f.exec(t, 0, `CHECKPOINT`)
		if !f.is(t, 0, stored) {
			t.Fatal("the search does not find the value")
		}
		wantCommit(t, s, batch(1, 5, "k", "erased"), storage.Done, nil)
		end()
		for _, statement := range statements {
			_, err := operator.Exec(t.Context(), strings.ReplaceAll(statement, "quern.", f.schema+"."))
			t.Logf("%s: %v", statement, err)
		}
		f.exec(t, 0, `CHECKPOINT`)
		if !f.is(t, 0, `NOT `+stored) {
			t.Errorf("the value is still in a file; the table hot exists: %t", hot)
		}
	}
}

func TestOtherServerWithoutHotRecords(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1).andCommon(t)
	s := f.grow(t, f.options(nil))
	own(t, s, 1)
	f.oldSnapshot(t, s)
	f.heat(t, s, 5)
	must(t, postgres.Move(t.Context(), s, 1, "pg2"))
	if !f.is(t, 1, `length(incarnation) = 16 FROM SCHEMA.shards`) {
		t.Error("the mark has moved with the shard")
	}
	must(t, postgres.Move(t.Context(), s, 1, "main"))
	f.heat(t, s, 5)
	must(t, s.Close(t.Context()))
	f.exec(t, 0, `DELETE FROM SCHEMA.hot`)
	s = openSpread(t, postgres.Still(postgres.Options{URL: f.url(1)}, nil))
	wantError(t, problem(t, s, "main"), postgres.ErrHalf, "table hot")
}

func TestDumpLoadedOverHotTable(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	f.oldSnapshot(t, openSpread(t, f.options(nil)))
	f.exec(t, 0, `DROP TRIGGER cool ON SCHEMA.shards`) // pg_restore --clean replaces that table
	_, err := postgres.Open(t.Context(), postgres.Options{URL: f.url(0)})
	wantError(t, err, postgres.ErrHalf, `DROP SCHEMA "`+f.schema+`" CASCADE`)
}

func TestHotTableOff(t *testing.T) {
	t.Parallel()
	const off = "&hot_table=off&build_index=off"
	f := newFarm(t, 2)
	wantError(t, postgres.Options{URL: f.url(0) + "&hot_table=no"}.Check(), postgres.ErrURL, "must be on or off")
	for i := range f.servers {
		s := f.grow(t, postgres.Still(postgres.Options{URL: f.url(i) + off}, nil))
		f.oldSnapshot(t, s)
		wantError(t, s.Add(t.Context(), "pg3", f.url(1)+off, allow), postgres.ErrChange, "--store")
	}
	if !f.is(t, 0, `to_regclass('SCHEMA.hot') IS NULL AND list NOT LIKE '%=off%' FROM SCHEMA.list`) {
		t.Error("the table exists, or the list has a parameter that earlier releases reject")
	}
}

func TestRestartAcceptsNoLoss(t *testing.T) {
	t.Parallel()
	f := commonFarm(t)
	for _, want := range []bool{false, true, true} {
		s, err := postgres.Open(t.Context(), postgres.Options{URL: f.url(0), Lone: true})
		must(t, err)
		if got := s.Loss(); strings.Contains(fmt.Sprint(got), "it was restored") != want {
			t.Errorf("got %v, want the loss: %t", got, want)
		}
		must(t, s.Close(t.Context()))
		if !want {
			f.exec(t, 0, `UPDATE SCHEMA.history SET lost = 'it was restored'`)
		}
	}
}
