package postgres

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
)

const (
	// A record is hot after hotWrites writes during an old snapshot, unless it is larger than hotBytes.
	hotWrites = 4
	hotBytes  = 16 << 10
	// hotKeys limits the hot keys of all shards together, and also the keys whose writes are counted.
	hotKeys = 1 << 17
	// A raise searches through the versions of records that have left the table. So that it ends in time, no
	// record is hot while the table has more than hotVersions old versions, or more than hotTableBytes.
	hotVersions   = 10_000_000
	hotTableBytes = 2 << 30
	// While the table has more than hotRaiseBytes, a raise of all shards takes hotRaises transactions.
	hotRaiseBytes = 64 << 20
	hotRaises     = 32
)

// hotTable creates the table of hot records; see "Hot records" in the package documentation. None of its
// locks conflicts with pg_dump.
var hotTable = `SET LOCAL lock_timeout = 200;
CREATE TABLE $hot (version bigint, PRIMARY KEY (shard, key, version)) INHERITS ($states);
CREATE FUNCTION $cool() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
	EXECUTE format('` + strings.NewReplacer("$hot", "%1$I.hot", "$states", "%1$I.states").Replace(coolShard) + `', TG_TABLE_SCHEMA) USING NEW.shard;
	RETURN NULL;
END $$;
CREATE TRIGGER cool AFTER UPDATE OF epoch ON $shards FOR EACH ROW EXECUTE FUNCTION $cool()`

// firesTriggers is an SQL condition that holds if the session runs ordinary triggers.
const firesTriggers = `current_setting('session_replication_role', true) IS DISTINCT FROM 'replica'`

// published is an SQL condition that holds if the database uses logical replication, which does not replicate DDL.
const published = `(EXISTS (SELECT FROM pg_publication) OR EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database()))`

// hasTrigger is an SQL condition that holds if a raise moves hot records back.
const hasTrigger = firesTriggers + ` AND EXISTS (SELECT FROM pg_trigger WHERE tgrelid = to_regclass('$shards') AND tgname = 'cool' AND tgenabled = 'O')`

// writeHot replaces records. If the expected version of a record is not there, it searches both tables.
const writeHot = `WITH w AS MATERIALIZED (SELECT shard, key, value,
		(SELECT ctid FROM $hot h WHERE (h.shard, h.key, h.version) = (u.shard, u.key, u.version)) AS found
		FROM unnest($1::integer[], $2::bytea[], $3::bytea[], $4::bigint[]) AS u(shard, key, value, version)),
	expected AS (DELETE FROM $hot WHERE ctid = ANY(ARRAY(SELECT found FROM w))),
	others AS (DELETE FROM $states s USING w WHERE w.found IS NULL AND s.shard = w.shard AND s.key = w.key
		AND EXISTS (SELECT FROM w WHERE found IS NULL))
INSERT INTO $hot (shard, key, value, version) SELECT shard, key, value, $5::bigint FROM w`

// coolShard moves the hot records of a shard back. It jumps from each key to the next, because a scan would
// visit every old version.
const coolShard = `WITH RECURSIVE live AS (
		(SELECT ctid AS id, key FROM $hot WHERE shard = $1 ORDER BY key, version LIMIT 1)
		UNION ALL SELECT n.* FROM live, LATERAL (
			SELECT ctid, key FROM $hot WHERE shard = $1 AND key > live.key ORDER BY key, version LIMIT 1) n),
	h AS (DELETE FROM $hot WHERE ctid = ANY(ARRAY(SELECT id FROM live)) RETURNING shard, key, value)
INSERT INTO $states (shard, key, value) TABLE h`

// A hotSet is what the owner of a shard knows about the shard's hot records on one server.
type hotSet struct {
	mu    sync.Mutex
	epoch uint64 // in which the maps were filled
	// versions has every key that may be in the table hot, with the version that it probably has there.
	versions map[string]int64
	writes   map[string]int // of other keys
	// marked is true if the shard is known to have a valid mark.
	marked bool
}

// hotRows holds the arguments of writeHot.
type hotRows struct {
	shards       []int32
	keys, values [][]byte
	versions     []int64
	size         int
}

// queueHot adds the statements that write the items' hot records, and returns the items without those records.
// It also returns the shards whose marks may be wrong, for which the caller must queue markHot after all writes.
// The caller must call done if the transaction has committed.
func (s *Store) queueHot(b *pgx.Batch, items []*item) (rest []*item, changed []int32, done func()) {
	heating := s.heating.Load()
	if !heating && !s.heated.Load() {
		return items, nil, func() {}
	}
	s.heated.Store(true)
	rest = slices.Clone(items)
	version := -time.Now().UnixNano() // decreases, so that a read finds the latest version first
	var cooled *item
	var marked []*item
	var rows hotRows
	for i, it := range items {
		shard := int32(it.batch.Shard)
		h := &s.hot[shard]
		switch has := h.enter(it.batch.Epoch); {
		case has && !heating && cooled == nil: // one shard per commit, because it can take a while
			b.Queue(s.expand(coolShard), shard)
			b.Queue(s.expand(unmarkHot), shard)
			h.setMarked(it.batch.Epoch, false)
			cooled = it
		case has || heating:
			rest[i] = &item{batch: it.batch, sets: h.divert(it, &rows, version, hotKeys/len(s.hot))}
			if h.hasAny(it.removes) {
				h.setMarked(it.batch.Epoch, false)
				changed = append(changed, shard)
			} else if len(rest[i].sets) < len(it.sets) && !h.hasMark() {
				changed = append(changed, shard)
				marked = append(marked, it)
			}
		}
		if len(rows.keys) > 0 && (rows.size >= statementBytes || i == len(items)-1) {
			b.Queue(s.sql.writeHot, rows.shards, rows.keys, rows.values, rows.versions, version)
			rows = hotRows{}
		}
	}
	return rest, changed, func() {
		if cooled != nil {
			s.hot[cooled.batch.Shard].forget(cooled.batch.Epoch)
		}
		for _, it := range marked {
			s.hot[it.batch.Shard].setMarked(it.batch.Epoch, true)
		}
	}
}

// raisesAtOnce returns how many of n raises one transaction may make.
func (s *Store) raisesAtOnce(ctx context.Context, conn *pgx.Conn, n int) (int, error) {
	few := max(1, len(s.hot)/hotRaises)
	if n <= few {
		return n, nil
	}
	var bytes int64
	err := conn.QueryRow(ctx, s.expand(`SELECT coalesce(sum(pg_relation_size(oid)), 0)::bigint FROM pg_class WHERE oid = to_regclass('$hot')`)).Scan(&bytes)
	if refusedFor(err, classBadStatement, classNotSupported) { // mayHeat fails too, so no record is hot
		return n, nil
	}
	if bytes > hotRaiseBytes {
		return few, err
	}
	return n, err
}

// enter reports whether the shard may have hot records in an epoch. The raise of a new epoch has left none.
func (h *hotSet) enter(epoch uint64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if epoch > h.epoch {
		h.epoch = epoch
		h.versions = nil
		h.writes = nil
		h.marked = false
	}
	return len(h.versions) > 0
}

// hasAny reports whether one of the records may be hot.
func (h *hotSet) hasAny(records []*storage.Record) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(records, func(r *storage.Record) bool {
		_, hot := h.versions[string(r.Key)]
		return hot
	})
}

// forget records that a commit in the given epoch has moved all hot records back.
func (h *hotSet) forget(epoch uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if epoch == h.epoch {
		h.versions, h.writes = nil, nil
	}
}

// divert adds the item's hot records to rows, and returns the others. The shard may have up to limit hot keys.
func (h *hotSet) divert(it *item, rows *hotRows, version int64, limit int) (cold []*storage.Record) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.versions == nil {
		h.versions, h.writes = make(map[string]int64), make(map[string]int)
	}
	for _, r := range it.sets {
		key := string(r.Key)
		last, hot := h.versions[key]
		if !hot && len(h.versions) < limit && len(r.Value) <= hotBytes {
			if len(h.writes) >= limit {
				clear(h.writes)
			}
			h.writes[key]++
			hot = h.writes[key] >= hotWrites
		}
		if !hot {
			cold = append(cold, r)
			continue
		}
		h.versions[key] = version
		rows.shards = append(rows.shards, int32(it.batch.Shard))
		rows.keys = append(rows.keys, notNil(r.Key))
		rows.values = append(rows.values, notNil(r.Value))
		rows.versions = append(rows.versions, last)
		rows.size += len(r.Key) + len(r.Value)
	}
	return cold
}

// mayHeat reports whether records may become hot, and creates their table when it is first needed. They may
// not if the database uses logical replication, whose subscribers would lack the table. A build of the index by key would
// block the creation, which therefore waits for its end.
func (s *Store) mayHeat(ctx context.Context, conn *pgx.Conn) bool {
	if s.options.cold {
		return false
	}
	const query = `SELECT hot IS NOT NULL, to_regclass('$states_by_key') IS NOT NULL,
	NOT ` + published + `
	AND CASE WHEN hot IS NULL THEN ` + firesTriggers + ` AND pg_has_role(relowner, 'USAGE') AND has_schema_privilege(relnamespace, 'CREATE')
		AND pg_try_advisory_xact_lock_shared($3)
	ELSE ` + hasTrigger + ` AND has_table_privilege(hot, 'INSERT') AND pg_stat_get_dead_tuples(hot) < $1 AND pg_relation_size(hot) < $2 END
	FROM pg_class, to_regclass('$hot') hot WHERE oid = '$states'::regclass`
	var exists, indexed, allowed bool
	err := conn.QueryRow(ctx, s.expand(query), hotVersions, int64(hotTableBytes), s.advisory(keyIndexLock)).Scan(&exists, &indexed, &allowed)
	if err == nil && allowed && !exists {
		statements := hotTable
		if indexed {
			statements += ";" + createKeyIndex("INDEX", "hot")
		}
		_ = s.addTables(ctx, conn, statements, "hot") // commits are only slower without it, and the next check tries again
	}
	return err == nil && allowed && exists
}
