//go:build system

package postgres_test

import (
	"fmt"
	"strings"
	"testing"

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

func TestOtherServerWithoutHotRecords(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 2)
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
	const off = "&hot_table=off"
	f := newFarm(t, 2)
	wantError(t, postgres.Options{URL: f.url(0) + "&hot_table=no"}.Check(), postgres.ErrURL, "must be on or off")
	for i := range f.servers {
		s := f.grow(t, postgres.Still(postgres.Options{URL: f.url(i) + off}, nil))
		f.oldSnapshot(t, s)
		wantError(t, s.Add(t.Context(), "pg3", f.url(1)+off, allow), postgres.ErrChange, "--store")
	}
	if !f.is(t, 0, `to_regclass('SCHEMA.hot') IS NULL AND list NOT LIKE '%hot_table%' FROM SCHEMA.list`) {
		t.Error("the table exists, or the list has a parameter that earlier releases reject")
	}
}

func TestLossAcceptedAtStartIsReported(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	for _, want := range []bool{false, true} {
		s, err := postgres.Open(t.Context(), postgres.Options{URL: f.url(0), Lone: true})
		must(t, err)
		if got := s.Warnings(); strings.Contains(fmt.Sprint(got), "it was restored") != want {
			t.Errorf("warnings %q, want the loss: %t", got, want)
		}
		must(t, s.Close(t.Context()))
		f.exec(t, 0, `UPDATE SCHEMA.history SET lost = 'it was restored'`)
	}
}
