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

// checkHot returns an error if hot records are missing or duplicated, or would not be found or moved back.
func (s *Store) checkHot(ctx context.Context, conn *pgx.Conn) error {
	// Counting visits every old version of a hot record, so it is done only if the table states itself has the key.
	const marked = ` r WHERE r.shard = s.shard AND r.key = ` + markedKey
	const query = `SELECT to_regclass('$hot') IS NULL OR ` + hasTrigger + `,
	to_regclass('$hot') IS NULL OR EXISTS (SELECT FROM pg_inherits WHERE inhrelid = to_regclass('$hot') AND inhparent = to_regclass('$states')),
	count(*) FILTER (WHERE (SELECT true FROM $states` + marked + ` LIMIT 1) IS NULL),
	count(*) FILTER (WHERE CASE WHEN (SELECT true FROM ONLY $states` + marked + ` LIMIT 1) THEN (SELECT count(*) FROM $states` + marked + `) > 1 END)
	FROM $shards s WHERE ` + isMarked
	var cools, inherits bool
	var lacking, doubled int
	err := conn.QueryRow(ctx, s.expand(query)).Scan(&cools, &inherits, &lacking, &doubled)
	switch {
	case err != nil:
		return err
	case !inherits:
		return fmt.Errorf("%w: the table %s.hot does not inherit from the table states, as in a copy that was made with CREATE TABLE: "+
			"copy the whole schema with pg_dump --schema=%[2]s; see quern help backup", ErrHalf, s.schema)
	case lacking > 0:
		return fmt.Errorf("%w: records that were in the table hot are missing from %d of the shards, as in a dump of only some tables: "+
			"restore a dump of the whole schema (pg_dump --schema=%s); see quern help backup; "+
			"as a last resort, which loses those records, run %s", ErrHalf, lacking, s.schema, s.expand(`UPDATE $shards SET incarnation = `+unmarked))
	case doubled > 0:
		return fmt.Errorf("%w: %d of the shards have records in both tables states and hot, as in a store that was copied with SELECT instead of SELECT FROM ONLY: "+
			"copy the whole schema with pg_dump --schema=%s; or if all tables were copied from one snapshot, run %s", ErrHalf, doubled, s.schema,
			s.expand(`DELETE FROM ONLY $states s USING $hot h WHERE (s.shard, s.key) = (h.shard, h.key)`))
	case !cools:
		return fmt.Errorf("%w: the table hot exists, but the trigger cool on %s.shards is missing or does not fire: "+
			"if a dump was loaded over the store, as by pg_restore --clean, run DROP SCHEMA %s CASCADE and load it again; "+
			"otherwise enable the trigger, and leave session_replication_role at origin", ErrHalf, s.schema, quote(s.schema))
	}
	return nil
}
