package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// SQL expressions for the parts of the column incarnation; see "Hot records" in the package documentation.
const (
	unmarked  = `substring(incarnation FOR 16)`
	isMarked  = `length(incarnation) > 16`
	markedKey = `substring(incarnation FROM 18)`
)

// markHot makes the mark of each given shard name a hot record, or removes the mark if there is none. It leaves
// a valid mark alone, because an old snapshot keeps every version of the shard's row.
const markHot = `UPDATE $shards s SET incarnation = ` + unmarked + ` ||
	coalesce((SELECT decode('01', 'hex') || key FROM $hot h WHERE h.shard = s.shard LIMIT 1), '')
WHERE shard = ANY($1) AND (SELECT true FROM $hot h WHERE ` + isMarked + ` AND h.shard = s.shard AND h.key = ` + markedKey + ` LIMIT 1) IS NULL`

// unmarkHot removes the mark of a shard that has no hot records.
const unmarkHot = `UPDATE $shards SET incarnation = ` + unmarked + ` WHERE shard = $1`

// setMarked sets h.marked, unless a later epoch has begun.
func (h *hotSet) setMarked(epoch uint64, marked bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if epoch == h.epoch {
		h.marked = marked
	}
}

// hasMark reports whether a commit that removes no hot record can omit markHot.
func (h *hotSet) hasMark() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.marked
}

// checkHot returns an error if hot records are missing or would not be moved back.
func (s *Store) checkHot(ctx context.Context, conn *pgx.Conn) error {
	const query = `SELECT to_regclass('$hot') IS NULL OR ` + hasTrigger + `, count(*) FROM $shards s
	WHERE ` + isMarked + ` AND (SELECT true FROM $states r WHERE r.shard = s.shard AND r.key = ` + markedKey + ` LIMIT 1) IS NULL`
	var cools bool
	var lacking int
	switch err := conn.QueryRow(ctx, s.expand(query)).Scan(&cools, &lacking); {
	case err != nil:
		return err
	case lacking > 0:
		return fmt.Errorf("%w: records that were in the table hot are missing from %d of the shards, as in a dump of only some tables: "+
			"restore a dump of the whole schema (pg_dump --schema=%s); see quern help backup", ErrHalf, lacking, s.schema)
	case !cools:
		return fmt.Errorf("%w: the table hot exists, but the trigger cool on %s.shards is missing or does not fire: "+
			"if a dump was loaded over the store, as by pg_restore --clean, run DROP SCHEMA %s CASCADE and load it again; "+
			"otherwise enable the trigger, and leave session_replication_role at origin", ErrHalf, s.schema, quote(s.schema))
	}
	return nil
}
