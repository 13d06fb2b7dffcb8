package postgres

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/observe/problem"
)

// limitsQuery returns a connLimit for each setting that limits the role's connections, the lowest first.
const limitsQuery = `SELECT setting, allowed, used FROM pg_roles r, pg_database d,
LATERAL (SELECT count(*) AS of_server, count(*) FILTER (WHERE usesysid = r.oid) AS of_role, count(*) FILTER (WHERE datid = d.oid) AS of_database
	FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL) sessions,
LATERAL (VALUES
	('max_connections', current_setting('max_connections')::integer - CASE WHEN rolsuper THEN 0 ELSE
		current_setting('superuser_reserved_connections')::integer + coalesce(current_setting('reserved_connections', true)::integer, 0) END, of_server),
	('the CONNECTION LIMIT of the role', CASE WHEN NOT rolsuper THEN rolconnlimit END, of_role),
	('the CONNECTION LIMIT of the database', CASE WHEN NOT rolsuper THEN datconnlimit END, of_database)) AS limits(setting, allowed, used)
WHERE rolname = session_user AND datname = current_database() AND allowed >= 0 ORDER BY allowed`

// A connLimit is one of a server's limits on connections, which other programs may share.
type connLimit struct {
	setting       string
	allowed, used int
}

// shortage says why the limit is too low for nodes that may open the needed connections, or returns "".
func (l connLimit) shortage(needed, poolSize int) string {
	switch {
	case needed > l.allowed:
		return fmt.Sprintf("%s allows %d, but with pool_max_conns=%d, the nodes may open %d", l.setting, l.allowed, poolSize, needed)
	case l.used > needed && 10*l.used > 9*l.allowed:
		return fmt.Sprintf("%s allows %d, and more than 90%% of them are in use", l.setting, l.allowed)
	default:
		return ""
	}
}

// checkConnections reports a problem for as long as the server may run out of connections.
func (s *Store) checkConnections(ctx context.Context, conn *pgx.Conn) error {
	poolSize := int(s.pool.lean.MaxConns)
	needed := poolSize + 1 // for a single node's lock, or for the probes of one of several servers, which few nodes use much
	if s.options.Nodes != nil && s.server.Load() == nil {
		needed = poolSize * max(1, s.options.Nodes())
	}
	var l connLimit
	var shortage string
	rows, _ := conn.Query(ctx, limitsQuery) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&l.setting, &l.allowed, &l.used}, func() error {
		shortage = cmp.Or(shortage, l.shortage(needed, poolSize))
		if needed > l.allowed {
			s.pool.overbooked.Store(true)
		}
		return nil
	})
	if err != nil {
		return s.optional(ctx, err, "a lack of connections can go unnoticed", "SELECT ON pg_roles, pg_database, pg_stat_activity")
	}
	s.reportShortage(ctx, shortage)
	return nil
}

// reportShortage logs a result of connLimit.shortage if it is new.
func (s *Store) reportShortage(ctx context.Context, shortage string) {
	if last, _ := s.shortage.Swap(shortage).(string); last == shortage {
		return
	}
	name := "connections to " + s.name()
	if shortage == "" {
		s.options.Logger.InfoContext(ctx, "no longer short of PostgreSQL connections", problem.Solved(name))
		return
	}
	s.options.Logger.WarnContext(ctx, "the PostgreSQL server may run out of connections", slog.String("reason", shortage), problem.PostgresConnections.Until(name))
}
