//go:build system || long

package postgres_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/storagetest"
)

// TestSurvey reads all shards of two servers, while one record is hot and after another process has moved
// shards.
func TestSurvey(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1).andCommon(t)
	owner := f.grow(t, f.options(nil))
	var trips atomic.Int64
	reader := openSpread(t, postgres.WithReading(f.options(nil), func(int) { trips.Add(1) }))
	var probes []storage.Probe
	for shard := range uint32(storagetest.Shards) {
		own(t, owner, shard)
		wantCommit(t, owner, batch(shard, 5, "j", "v"), storage.Done, nil)
		wantCommit(t, owner, batch(shard, 5, "l", "v"), storage.Done, nil)
		probes = append(probes, storage.Probe{Shard: shard, From: []byte("k")},
			storage.Probe{Shard: shard, To: []byte("z"), Limit: 2}, storage.Probe{Shard: shard, To: []byte("z"), Limit: 9, Backward: true})
	}
	defer f.oldSnapshot(t, owner)()
	f.heat(t, owner, 5)
	want := slices.Repeat([]string{"kv", "jk", "lkj"}, storagetest.Shards)
	want[3] = "khot"
	survey := func() int64 {
		t.Helper()
		before, got := trips.Load(), make([]string, len(probes))
		must(t, reader.Survey(t.Context(), probes, func(i int, key, value []byte) { got[i] += string(key) + string(value) }))
		if !slices.Equal(got, want) {
			t.Errorf("found %s", strings.Join(got, " "))
		}
		return trips.Load() - before
	}
	if n := survey(); n != 1 {
		t.Errorf("%d round trips to one server", n)
	}
	f.wantNoSort(t)
	for _, shard := range []uint32{1, 2, 5} {
		must(t, postgres.Move(t.Context(), owner, shard, "pg2"))
	}
	survey()
	if n := survey(); n != 2 {
		t.Errorf("%d round trips to two servers", n)
	}

	// A scan of keys follows a move too, and finds each key once.
	must(t, postgres.Move(t.Context(), owner, 3, "pg2"))
	found, ranges := "", []storage.KeyRange{{From: []byte("k"), To: []byte("l")}}
	must(t, reader.ScanKeys(t.Context(), []uint32{0, 1, 2, 3, 4, 5}, ranges, func(_ int, key []byte) { found += string(key) }))
	if found != "kkkkkk" {
		t.Errorf("found the keys %s in six shards", found)
	}
}

// wantNoSort checks that a scan in a survey stops at its limit, instead of sorting its whole range. The table
// of hot records must exist.
func (f farm) wantNoSort(t *testing.T) {
	t.Helper()
	for _, before := range []string{"", `INSERT INTO SCHEMA.states SELECT 7, ('zz' || n)::bytea, '' FROM generate_series(1, 5000) n; ANALYZE SCHEMA.states, SCHEMA.hot;`} {
		conn := f.session(t, before+`SET enable_seqscan = off; SET enable_bitmapscan = off; PREPARE survey AS `+strings.ReplaceAll(postgres.SurveyQuery, "$states", "SCHEMA.states"))
		rows, _ := conn.Query(t.Context(), `EXPLAIN EXECUTE survey('{7}', '{a}', '{zzz}', '{3}', '{t}')`) // CollectRows returns the error
		lines, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if plan := strings.Join(lines, "\n"); err != nil || strings.Contains(plan, "->  Sort") || !strings.Contains(plan, "hot") {
			t.Errorf("%v\n%s", err, plan)
		}
	}
}

// TestAcceptEndsTheLineages checks that only the shards of the server that has lost commits lose their record.
func TestAcceptEndsTheLineages(t *testing.T) {
	t.Parallel()
	const key = string(storage.LineageKey)
	all := newFarm(t, 1).andCommon(t)
	for table, f := range map[string]farm{"history": farm{servers: all.servers[:1]}.fresh(), "server": all} {
		s, last := f.grow(t, f.options(nil)), len(f.servers)-1
		for shard := range uint32(2) {
			own(t, s, shard)
			wantCommit(t, s, batch(shard, 5, key, "v"), storage.Done, nil)
		}
		other := ""
		if last > 0 {
			must(t, postgres.Move(t.Context(), s, 1, serverNames[last]))
			other = "v"
		}
		f.exec(t, last, `UPDATE SCHEMA.`+table+` SET lost = 'a test says so'`)
		wantError(t, problem(t, s, serverNames[last]), postgres.ErrBackwards, "a test says so")
		if s.Survey(t.Context(), []storage.Probe{{Shard: 0}, {Shard: 1}}, func(int, []byte, []byte) {}) == nil {
			t.Error("a survey has read a server that has lost commits")
		}
		_, err := s.Accept(t.Context(), serverNames[last])
		must(t, err)
		if got := []string{get(t, s, 0, key), get(t, s, 1, key), get(t, s, 1, "k")}; !slices.Equal(got, []string{other, "", "v"}) {
			t.Errorf("%d servers: got %q", len(f.servers), got)
		}
	}
}
