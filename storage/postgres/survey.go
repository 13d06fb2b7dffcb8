package postgres

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
)

var (
	_ storage.Surveyor = (*Store)(nil)
	_ storage.Surveyor = (*Spread)(nil)
)

// surveyQuery runs probes. The number n is 0 for a read, and otherwise a limit, which is negative for a
// backward scan. All probes see the snapshot of the one statement.
const surveyQuery = `SELECT k.i, s.bytes
FROM unnest($1::integer[], $2::bytea[], $3::bytea[], $4::integer[]) WITH ORDINALITY AS k(shard, low, high, n, i) CROSS JOIN LATERAL (
	(SELECT value FROM $states x WHERE k.n = 0 AND x.shard = k.shard AND x.key = k.low LIMIT 1) UNION ALL
	(SELECT key FROM $states x WHERE x.shard = k.shard AND x.key >= k.low AND x.key < k.high ORDER BY key LIMIT greatest(k.n, 0)) UNION ALL
	(SELECT key FROM $states x WHERE x.shard = k.shard AND x.key >= k.low AND x.key < k.high ORDER BY key DESC LIMIT greatest(-k.n, 0))) s(bytes)`

// A survey is a lookup that reads from many shards. Its results are in lookup.values: a read has found a
// value, and a scan has found keys.
type survey struct {
	shards, limits []int32
	lows, highs    [][]byte
	// errs has an element for each shard of the probes. The reader sets it if the shard cannot be read here.
	errs map[uint32]error
}

// Survey implements [storage.Surveyor] with one round trip. It returns the same errors as Read.
func (s *Store) Survey(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) error {
	return cmp.Or(s.survey(ctx, probes, found)...)
}

// survey returns the error of each probe. The probes of a shard that fails find nothing.
func (s *Store) survey(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) []error {
	n := len(probes)
	v := &survey{shards: make([]int32, n), limits: make([]int32, n), lows: make([][]byte, n), highs: make([][]byte, n), errs: make(map[uint32]error)}
	for i, p := range probes {
		if err := s.check(p.Shard); err != nil {
			return slices.Repeat([]error{err}, n)
		}
		v.shards[i], v.limits[i], v.lows[i], v.highs[i] = int32(p.Shard), int32(p.Limit), notNil(p.From), p.To
		if p.Backward {
			v.limits[i] = -v.limits[i]
		}
		v.errs[p.Shard] = nil
	}
	l := &lookup{survey: v, alone: true}
	if err := s.lookup(ctx, l); err != nil {
		return slices.Repeat([]error{err}, n)
	}
	errs := make([]error, n)
	for i, p := range probes {
		errs[i] = v.errs[p.Shard]
	}
	// The statement has no ORDER BY, which would make the server sort the values too.
	slices.SortFunc(l.values, func(a, b indexed) int {
		if a.i != b.i {
			return cmp.Compare(a.i, b.i)
		}
		return bytes.Compare(a.value, b.value) * int(v.limits[a.i])
	})
	for _, row := range l.values {
		switch p := &probes[row.i]; {
		case errs[row.i] != nil:
		case p.Limit == 0:
			found(row.i, p.From, row.value)
		default:
			found(row.i, row.value, nil)
		}
	}
	return errs
}

// queueSurvey adds the query of a lookup's survey.
func (s *Store) queueSurvey(b *pgx.Batch, l *lookup) {
	v := l.survey
	b.Queue(s.sql.survey, v.shards, v.lows, v.highs, v.limits).Query(func(rows pgx.Rows) error {
		var ordinal int64
		var value []byte
		_, err := pgx.ForEachRow(rows, []any{&ordinal, &value}, func() error {
			l.values = append(l.values, indexed{int(ordinal - 1), value})
			value = nil
			return nil
		})
		return err
	})
}

// Survey makes one [Store.Survey] on each server that has any of the shards, and repeats the probes of the
// shards that have moved. It also returns ErrServer.
func (s *Spread) Survey(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) error {
	shards, errs := make([]uint32, len(probes)), make([]error, len(probes))
	for i := range probes {
		shards[i] = probes[i].Shard
	}
	s.scatter(ctx, job{
		shards: shards,
		run: func(ctx context.Context, store *Store, slice []int) {
			for n, err := range store.survey(ctx, pick(probes, slice), func(n int, key, value []byte) { found(slice[n], key, value) }) {
				errs[slice[n]] = err
			}
		},
		fail: func(i int, err error) { errs[i] = err },
		err:  func(i int) error { return errs[i] },
	})
	return cmp.Or(errs...)
}

// endLineages deletes the record [storage.LineageKey] from each shard of a server that may have lost commits.
func (s *Store) endLineages(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, s.expand(`DELETE FROM $states WHERE shard = ANY(ARRAY(SELECT shard FROM $shards)) AND key = $1`), []byte{storage.LineageKey})
	return err
}
