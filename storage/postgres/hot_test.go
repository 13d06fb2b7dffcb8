//go:build system || long

package postgres_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// manyTransactions makes every open snapshot old.
var manyTransactions = strings.Repeat(`BEGIN; SET LOCAL synchronous_commit = off; SELECT txid_current(); COMMIT;`, 100)

// oldSnapshot opens a snapshot on the farm's first server, and makes s notice it.
func (f farm) oldSnapshot(t *testing.T, s *postgres.Spread) (end func()) {
	t.Helper()
	conn := f.session(t, openSnapshot)
	f.exec(t, 0, manyTransactions)
	must(t, problem(t, s, "main"))
	return func() {
		_, err := conn.Exec(t.Context(), `ROLLBACK`)
		must(t, err)
		must(t, problem(t, s, "main"))
	}
}

// heat rewrites the record k of shard 1 until it is hot.
func (f farm) heat(t *testing.T, s *postgres.Spread, epoch uint64) {
	t.Helper()
	eventually(t, func() bool {
		must(t, problem(t, s, "main"))
		wantCommit(t, s, batch(1, epoch, "k", "hot"), storage.Done, nil)
		return f.is(t, 0, `EXISTS (SELECT FROM SCHEMA.hot WHERE key = 'k')`)
	})
}

// TestHotRecords compares a shard with a map while snapshots start and end, commits are refused, the epoch is
// raised and the shard moves.
func TestHotRecords(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1).andCommon(t)
	s := f.grow(t, f.options(nil))
	f.exec(t, 0, `ALTER TABLE SCHEMA.states ADD CHECK (value <> 'bad')`)
	own(t, s, 1)
	own(t, s, 2)
	epoch, want := uint64(5), make(map[string]string)
	random := rand.New(rand.NewPCG(1, 2))
	write := func() {
		for range 12 {
			b := batch(1, epoch)
			for _, key := range []string{"", "k", fmt.Sprint(random.IntN(4))} {
				r := storage.Record{Key: []byte(key), Value: fmt.Append(nil, random.Int()), Delete: random.IntN(6) == 0}
				b.Records = append(b.Records, r)
				want[key] = string(r.Value)
				if r.Delete {
					delete(want, key)
				}
			}
			for _, v := range s.Commit(t.Context(), []storage.Batch{b, batch(2, 5, "k", "v")}) {
				must(t, v.Err)
			}
			records := 0
			must(t, s.ScanBackward(t.Context(), 1, nil, nil, func(_, _ []byte) bool { records++; return true }))
			wantContents(t, s, 1, want)
			if records != len(want) || get(t, s, 1, "k") != want["k"] {
				t.Fatalf("%d records, want %d; or a read differs from the scan", records, len(want))
			}
		}
	}
	refuse := func() { wantCommit(t, s, batch(1, epoch, "k", "bad"), storage.Refused, postgres.ErrRecord) }
	end := f.oldSnapshot(t, s)
	for _, event := range []func(){
		refuse,
		func() {
			epoch++
			raise(t, s, storage.Raise{Shard: 1, Epoch: epoch})
		},
		func() {
			must(t, postgres.Move(t.Context(), s, 1, "pg2"))
			write()
			must(t, postgres.Move(t.Context(), s, 1, "main"))
		},
		func() {
			end()
			refuse()
		},
	} {
		f.heat(t, s, epoch)
		event()
		write()
	}
	eventually(t, func() bool {
		write()
		return f.is(t, 0, `NOT EXISTS (SELECT FROM SCHEMA.hot)`)
	})
}

// TestHotRecordsAndOtherPrograms runs the statements of earlier releases on a hot record, and checks the
// conditions under which no record may be hot.
func TestHotRecordsAndOtherPrograms(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	f.session(t, `BEGIN; LOCK TABLE SCHEMA.meta, SCHEMA.shards, SCHEMA.states IN ACCESS SHARE MODE`) // as pg_dump does
	f.oldSnapshot(t, s)
	for _, obstacle := range [][2]string{
		{`CREATE PUBLICATION copy`, `DROP PUBLICATION copy`},
		{`ALTER TABLE SCHEMA.shards DISABLE TRIGGER cool`, `ALTER TABLE SCHEMA.shards ENABLE TRIGGER cool`},
	} {
		f.heat(t, s, 5)
		f.exec(t, 0, obstacle[0])
		must(t, problem(t, s, "main"))
		wantCommit(t, s, batch(1, 5, "k", "cold"), storage.Done, nil)
		if !f.is(t, 0, `NOT EXISTS (SELECT FROM SCHEMA.hot)`) {
			t.Errorf("a record is hot after %s", obstacle[0])
		}
		f.exec(t, 0, obstacle[1])
	}
	f.heat(t, s, 5)
	must(t, s.Close(t.Context()))
	f.exec(t, 0, `UPDATE SCHEMA.shards SET epoch = 6 WHERE shard = 1;
	INSERT INTO SCHEMA.states AS s VALUES (1, 'k', '!') ON CONFLICT (shard, key) DO UPDATE SET value = s.value || excluded.value`)
	if !f.is(t, 0, `array_agg(value) = '{hot!}' FROM SCHEMA.states`) {
		t.Error("an earlier release has lost or duplicated the record")
	}
	f.exec(t, 0, `ALTER TABLE SCHEMA.shards DISABLE TRIGGER cool`)
	_, err := postgres.Open(t.Context(), postgres.Options{URL: f.url(0)})
	wantError(t, err, postgres.ErrHalf, "trigger")
}
