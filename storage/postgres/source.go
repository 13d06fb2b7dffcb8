package postgres

import (
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// A Source distinguishes a store from the stores that were restored from its backups, which have the same
// ID. It is empty for a store that was never restored. Otherwise it has the form ORIGIN-RANDOM-TIME, of
// which release 0.3.0 wrote one or two parts. [Restorer.Load] chooses a new origin, and [Store.Renew] keeps it.
type Source string

// sourceColumn selects the source from the table meta, as m. That table need not have the column.
const sourceColumn = `coalesce(to_jsonb(m) ->> 'source', '')`

func newSource() Source {
	return Source(strconv.FormatUint(mathrand.Uint64()|1, 16)).renewed()
}

// renewed returns a source with the same origin and a later time.
func (s Source) renewed() Source {
	return Source(fmt.Sprintf("%x-%s-%d", s.Origin(), rand.Text(), max(time.Now().UnixMilli(), s.Restored()+1)))
}

// Restored returns the time of the store's last restore in Unix milliseconds, or 0 if none is known.
func (s Source) Restored() int64 {
	_, rest, _ := strings.Cut(string(s), "-")
	_, text, _ := strings.Cut(rest, "-")
	at, _ := strconv.ParseInt(text, 10, 64) // the empty text gives 0
	return at
}

// Origin identifies the [Restorer.Load] that created the store. It is 0 if a node created the store.
func (s Source) Origin() uint64 {
	text, _, _ := strings.Cut(string(s), "-")
	origin, _ := strconv.ParseUint(text, 16, 64) // the empty text gives 0
	return origin
}

// Source returns the store's source.
func (s *Store) Source() Source { return s.source }

// Source returns the store's source, which all of its servers have.
func (s *Spread) Source() Source { return s.source }

// Renew gives a store that another tool has restored a new source. Afterwards s cannot open connections,
// because they would lead to another store, so the caller must close it.
func (s *Store) Renew(ctx context.Context) error {
	source := s.source.renewed()
	return s.inTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error { return s.writeSource(ctx, tx, source) })
}

func (s *Store) writeSource(ctx context.Context, tx pgx.Tx, source Source) error {
	if err := s.addColumn(ctx, tx, "source"); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, s.expand(`UPDATE $meta SET source = $1`), string(source))
	return err
}
