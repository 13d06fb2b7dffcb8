package postgres

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/quern-io/quern/storage"
)

var (
	_ storage.Gatherer = (*Store)(nil)
	_ storage.Gatherer = (*Spread)(nil)
)

// packedValues is an aggregate of the shard, the size and the value of some records. One row costs both ends much less than a
// row for each shard.
const packedValues = `string_agg(int4send(shard) || int4send(length(value)) || value, '')`

// gatherQuery reads the key $1 in each of $2 shards.
const gatherQuery = `SELECT ` + packedValues + ` FROM generate_series(0, $2::integer - 1) n CROSS JOIN LATERAL (
	SELECT shard, value FROM $states x WHERE x.shard = n AND x.key = $1 LIMIT 1) s`

// Gather implements [storage.Gatherer] with one statement, which returns one row.
func (s *Store) Gather(ctx context.Context, key []byte, found func(shard uint32, value []byte)) error {
	t := s.snapshotOf(ctx)
	if t == nil {
		return errors.ErrUnsupported
	}
	if err := t.anyUnreadable(); err != nil {
		return err
	}
	var b pgx.Batch
	b.Queue(s.sql.gather, notNil(key), s.info.Shards).Query(func(rows pgx.Rows) error {
		var packed pgtype.DriverBytes
		_, err := pgx.ForEachRow(rows, []any{&packed}, func() error {
			for rest := packed; len(rest) > 0; {
				shard, size := binary.BigEndian.Uint32(rest), binary.BigEndian.Uint32(rest[4:])
				if shard < s.info.Shards {
					found(shard, rest[8:][:size:size])
				}
				rest = rest[8:][size:]
			}
			return nil
		})
		return err
	})
	return t.send(ctx, &b)
}

// Gather is [Store.Gather] on the server that has taken the snapshot.
func (*Spread) Gather(ctx context.Context, key []byte, found func(shard uint32, value []byte)) error {
	if t, ok := storage.SnapshotOf(ctx).(*readTransaction); ok {
		return t.store.Gather(ctx, key, found)
	}
	return errors.ErrUnsupported
}
