package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// A server's beat is a counter that each member increases up to once a second. The bits above eraShift are its
// era. A new era begins when an operator accepts that the server lost commits, or when the lower bits carry.
const eraShift = 32

// The server's row is in historyTable while the store has one server, and in serverTable afterwards. The
// tables differ only in name: release 0.3.0 creates serverTable when it adds a server, and fails if it exists.
const (
	historyTable = "$history"
	serverTable  = "$server"
	rowColumns   = ` (one boolean PRIMARY KEY DEFAULT true CHECK (one), name text NOT NULL,
	beat bigint NOT NULL DEFAULT 0, seen jsonb NOT NULL DEFAULT '{}', timeline text NOT NULL,
	synchronous boolean NOT NULL, lost text NOT NULL DEFAULT '') WITH (fillfactor = 10)`
)

// synchronous is an SQL condition that holds if the session's commits wait for a standby.
const synchronous = `coalesce(current_setting('synchronous_standby_names', true) <> ''
	AND current_setting('synchronous_commit', true) NOT IN ('local', 'off'), false)`

// These prefixes mark the keys of serverRow.seen that are not names of servers.
const (
	// endKey is followed by a former timeline. The value is the last beat that the server has from it.
	endKey = "end of "
	// confirmedKey is followed by the new timeline and a hexadecimal set of shards whose owner has found
	// all of its commits. The value is the beat at that time.
	confirmedKey = "confirmed "
)

// carryKey is the key of serverRow.seen whose value is the latest era that a carry has begun.
const carryKey = "carried into"

// errRowChanged means that another process has recorded a verdict first. The call is retried.
var errRowChanged = errors.New("postgres: another node has just judged the server")

// serverRow is the row in which a server records its history.
type serverRow struct {
	name string
	beat int64
	seen map[string]int64 // the acknowledged beats of all servers; see also endKey
	// timeline is the last timeline that is known to have all commits.
	timeline    string
	synchronous bool   // when the row was last written, commits waited for a standby
	lost        string // why the server may have lost commits, or empty
	waits       bool   // commits wait for a standby now; not stored
}

func (r *serverRow) era() int64 { return r.beat >> eraShift }

// continues reports whether the row has come from the given era without an accepted loss. No process misses two
// carries, which are weeks apart even with a thousand members.
func (r *serverRow) continues(era int64) bool {
	return r.era() == era || (r.era() == era+1 && r.seen[carryKey] == r.era())
}

// nextEra returns the first beat of the era that follows a beat.
func nextEra(beat int64) int64 { return (beat>>eraShift + 1) << eraShift }

// An ownBeat is the last beat that was acknowledged to this process. A beat that is merely visible does not
// count, because the standbys may lack it.
type ownBeat struct {
	table, timeline string
	beat            int64
}

// rowTable returns the table that has the server's row.
func (s *Store) rowTable() string {
	if s.server.Load() != nil {
		return serverTable
	}
	return historyTable
}

// inMemory reports whether this process keeps the row of a table to itself.
func (s *Store) inMemory(table string) bool { return table == historyTable && s.bare.Load() }

// equip creates the tables that earlier releases did not create, unless they exist. If the role may not
// create or use them when the process first meets the server, the store is bare until it is closed.
func (s *Store) equip(ctx context.Context, conn *pgx.Conn) error {
	if s.bare.Load() {
		return nil
	}
	const query = `SELECT count(t) = count(*), coalesce(bool_and(has_table_privilege(t, p)), true)
	FROM unnest(ARRAY[to_regclass('$history'), to_regclass('$commits')]) t, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) p`
	var exist, usable bool
	err := conn.QueryRow(ctx, s.expand(query)).Scan(&exist, &usable)
	if err == nil && !exist {
		err = s.addTables(ctx, conn, addedTables, "history", "commits")
	}
	denied := sqlState(err) == codeNoPrivilege || (err == nil && !usable)
	if !denied || s.history.table != "" {
		return err
	}
	s.bare.Store(true)
	s.reconnect() // releases equippedLock
	s.warn(ctx, "tables", fmt.Sprintf("a failover that loses commits can go unnoticed, because the role may not create or use the tables history and commits: "+
		"run GRANT CREATE ON SCHEMA %s TO %s; GRANT ALL ON ALL TABLES IN SCHEMA %[1]s TO %[2]s; then restart the node", quote(s.schema), s.role))
	return nil
}

// readRow reads the server's row, and checks that the connection leads to this server.
func (s *Store) readRow(ctx context.Context, conn *pgx.Conn, table string) (r serverRow, err error) {
	if s.inMemory(table) {
		r = s.history.memory
		err = conn.QueryRow(ctx, `SELECT `+synchronous).Scan(&r.waits)
		return r, err
	}
	query := `SELECT name, beat, seen, timeline, synchronous, lost, ` + synchronous + ` FROM ` + table
	err = conn.QueryRow(ctx, s.expand(query)).Scan(&r.name, &r.beat, &r.seen, &r.timeline, &r.synchronous, &r.lost, &r.waits)
	switch {
	case table == historyTable && errors.Is(err, pgx.ErrNoRows):
		err = conn.QueryRow(ctx, `SELECT `+synchronous).Scan(&r.waits) // Store.writeRow inserts the row
	case table == historyTable && sqlState(err) == codeUndefinedTable:
		s.history.suspect.Store(true) // the next admission creates the table
	case table == historyTable:
	case sqlState(err) == codeUndefinedTable:
		err = fmt.Errorf("%w: the schema %q is from before the store had several servers; restore a later backup", ErrBackwards, s.schema)
	case err == nil && r.name != s.name():
		err = fmt.Errorf("%w: the URL of %s leads to the server %s", ErrOtherCluster, s.name(), r.name)
	}
	return r, err
}

// writeRow replaces the server's row, and adds next.seen to the stored map. It returns errRowChanged if the
// row no longer has the verdict of old.
func (s *Store) writeRow(ctx context.Context, conn *pgx.Conn, table string, old, next serverRow) error {
	if s.inMemory(table) {
		s.history.memory = next
		return nil
	}
	obsolete := []string{}
	for key := range old.seen {
		if strings.HasPrefix(key, confirmedKey) && next.timeline != old.timeline {
			obsolete = append(obsolete, key)
		}
	}
	if old.name == "" {
		const insert = `INSERT INTO $history (name, timeline, synchronous) VALUES ($1, '', false) ON CONFLICT DO NOTHING`
		if _, err := conn.Exec(ctx, s.expand(insert), firstServer); err != nil {
			return err
		}
	}
	statement := `UPDATE ` + table + ` SET beat = greatest(beat, $1), seen = (seen - $6::text[]) || $2::text::jsonb, timeline = $3, synchronous = $4, lost = $5
	WHERE beat >> $7 = $8 AND timeline = $9 AND lost = $10`
	tag, err := conn.Exec(ctx, s.expand(statement), next.beat, encode(next.seen), next.timeline, next.synchronous, next.lost,
		obsolete, eraShift, old.era(), old.timeline, old.lost)
	if err == nil && tag.RowsAffected() == 0 {
		return errRowChanged
	}
	return err
}

// beat increases the server's beat, and records the given beats of other servers. It returns the new beat
// if that was acknowledged, and otherwise 0.
func (s *Store) beat(ctx context.Context, seen map[string]int64) (beat int64) {
	err := s.runOnce(ctx, s.checked(func(ctx context.Context, conn *pgx.Conn) error {
		v := s.history.verdict.Load()
		if s.inMemory(v.table) || !s.admitted(conn) || v.table != s.rowTable() {
			return nil
		}
		statement := `UPDATE ` + v.table + ` SET beat = beat + 1, synchronous = ` + synchronous + `,
	seen = seen || $1::text::jsonb || CASE WHEN (beat + 1) >> $3 = beat >> $3 THEN '{}' ELSE jsonb_build_object($4::text, (beat + 1) >> $3) END
	WHERE beat >= $2 AND lost = '' RETURNING beat`
		if err := conn.QueryRow(ctx, s.expand(statement), encode(seen), s.history.read.Load(), eraShift, carryKey).Scan(&beat); err != nil {
			return err
		}
		s.history.own.Store(&ownBeat{table: v.table, timeline: timelineOf(conn), beat: beat})
		return nil
	}))
	s.noteBeat(ctx, err)
	if err != nil {
		return 0 // the next admission shows whether the server is down
	}
	return beat
}

// noteBeat warns while the server rejects the regular writes to its row. Other errors mean that the server is
// down, which is reported anyway.
func (s *Store) noteBeat(ctx context.Context, err error) {
	switch {
	case err == nil:
		s.warn(ctx, "beat", "")
	case refused(err):
		s.warn(ctx, "beat", fmt.Sprintf("a failover that loses commits can go unnoticed, because the server rejects updates of %s (%v): "+
			"remove the lock, constraint or trigger that prevents them", s.expand(s.rowTable()), err))
	}
}

// noteSynchronous keeps serverRow.synchronous up to date in a store that has no beat.
func (s *Store) noteSynchronous(ctx context.Context, conn *pgx.Conn) error {
	if s.bare.Load() || !s.admitted(conn) {
		return nil
	}
	_, err := conn.Exec(ctx, s.expand(`UPDATE $history SET synchronous = NOT synchronous WHERE synchronous <> `+synchronous))
	return err
}
