package postgres

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// The store follows the operator's values of default_transaction_read_only and synchronous_commit. ALTER DATABASE
// and ALTER ROLE do not affect open sessions, which can last for an hour in the store's pool or in a pooler.

// followed returns the names of the settings that the store follows, which are those that the URL does not set.
func followed(parameters map[string]string) string {
	names := []string{"default_transaction_read_only", "synchronous_commit"}
	names = slices.DeleteFunc(names, func(name string) bool { return named(parameters, name) })
	return "{" + strings.Join(names, ",") + "}"
}

// defaults is a table of the settings in the array $1. The column assigned has the value that the role or the
// database gives to a new session, or NULL.
const defaults = `(SELECT name, source, reset_val, (SELECT split_part(c, '=', 2) FROM pg_db_role_setting, unnest(setconfig) c
		WHERE source <> 'client' AND split_part(c, '=', 1) = name
		AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
		AND setrole IN (0, quote_ident(session_user)::regrole::oid) ORDER BY setrole DESC, setdatabase DESC LIMIT 1) AS assigned
	FROM pg_settings WHERE name = ANY($1::text[])) AS defaults`

// errStaleSession means that a pooler has handed out a session with an obsolete setting. The call is retried.
var errStaleSession = errors.New("postgres: the pooler's session started before a setting of the role or the database was reset")

// optionalDefaults is Store.optional for a query of defaults.
func (s *Store) optionalDefaults(ctx context.Context, err error) error {
	return s.optional(ctx, err, "open connections keep writing after the database is made read-only", "SELECT ON pg_settings, pg_db_role_setting")
}

// refresh gives a session from a pooler the settings of a new session, and updates its facts.
func (s *Store) refresh(ctx context.Context, conn *pgconn.PgConn, f *facts) error {
	const query = `SELECT name, CASE WHEN assigned IS NOT NULL THEN set_config(name, assigned, false) END FROM ` + defaults + `
	WHERE assigned IS NOT NULL OR source IN ('global', 'database', 'user', 'database user')`
	result := conn.ExecParams(ctx, query, [][]byte{[]byte(s.followed)}, nil, nil, nil).Read()
	for _, row := range result.Rows {
		name, value := string(row[0]), string(row[1])
		switch {
		case value == "": // the session cannot see the server's own value
			return errStaleSession
		case name == "synchronous_commit":
			f.synchronous = value
		default:
			f.readOnly = value == "on"
		}
	}
	return s.optionalDefaults(ctx, result.Err)
}

// checkSettings replaces the store's connections if an operator has made the database read-only or has changed
// synchronous_commit.
func (s *Store) checkSettings(ctx context.Context, conn *pgx.Conn) error {
	const query = `SELECT coalesce(max(coalesce(assigned, reset_val)) FILTER (WHERE name <> 'synchronous_commit'), 'off')::boolean,
	coalesce(max(coalesce(assigned, reset_val)) FILTER (WHERE name = 'synchronous_commit'), ''),
	count(assigned) FILTER (WHERE name = 'synchronous_commit') > 0, coalesce(current_setting('synchronous_commit', true), '')
	FROM ` + defaults
	var readOnly bool
	var next commitSetting
	var current string
	failed := conn.QueryRow(ctx, query, s.followed).Scan(&readOnly, &next.value, &next.assigned, &current)
	err := s.optionalDefaults(ctx, failed)
	if failed != nil {
		return err
	}
	if readOnly {
		s.reconnect()
		return errReadOnly
	}
	changed := next.value != current
	last := s.synchronous.Swap(&next)
	if last != nil {
		changed = next != *last
	}
	if changed && next.value != "" && next.value != "off" { // with off, the open sessions are safe, and new ones would be rejected
		s.reconnect()
	}
	return nil
}

// commitSetting is the synchronous_commit of a new session, as far as an open session can tell.
type commitSetting struct {
	value string // empty if the store does not follow the setting
	// assigned is true if the value is the role's or the database's. After they have been reset, an open
	// session still reports their value.
	assigned bool
}

// checkLogged warns if one of the store's tables is unlogged.
func (s *Store) checkLogged(ctx context.Context, conn *pgx.Conn) error {
	const query = `SELECT coalesce(string_agg(format('ALTER TABLE %s SET LOGGED;', oid::regclass), ' ' ORDER BY relname), '') FROM pg_class
	WHERE relpersistence = 'u' AND oid = ANY(ARRAY(SELECT to_regclass(unnest(
		ARRAY['$meta', '$shards', '$states', '$hot', '$commits', '$history', '$server', '$list', '$homes']))))`
	var remedy string
	err := conn.QueryRow(ctx, s.expand(query)).Scan(&remedy)
	if err != nil {
		return s.optional(ctx, err, "unlogged tables can go unnoticed", "SELECT ON pg_class")
	}
	var warning string
	if remedy != "" {
		warning = "a crash or a failover loses all data of the store's unlogged tables: run " + remedy
	}
	s.warn(ctx, "logged", warning)
	return nil
}
