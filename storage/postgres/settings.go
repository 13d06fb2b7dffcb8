package postgres

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// setting is a parameter that is set in every session, if the server supports that parameter.
type setting struct {
	name, value string
	// needed means that the store relies on the setting. If the server lacks a setting that is not
	// marked as needed, the store is merely slower, or the server takes longer to notice a lost
	// client.
	needed bool
}

// settings returns the parameters that override the defaults of the server, database and role. The
// parameters are set after connecting, because poolers reject them in the startup message.
func (s *Store) settings() []setting {
	ms := func(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) }
	return []setting{
		{"statement_timeout", ms(s.options.Timeout), true},
		{"lock_timeout", ms(s.options.LockTimeout), true},
		{"transaction_timeout", "0", true},
		{"idle_in_transaction_session_timeout", ms(idleInTransaction), true},
		{"idle_session_timeout", "0", true}, // idle connections of the lockKeeper and of members hold locks
		{"default_transaction_isolation", "read committed", true},
		{"client_min_messages", "warning", true}, // see onNotice
		{"exit_on_error", "off", true},           // a rejected statement must not end the connection
		{"client_encoding", "UTF8", true},
		{"standard_conforming_strings", "on", true},
		// All our queries look up rows by key, so a plan that reads a whole table is never right,
		// even if the planner has no statistics.
		{"enable_seqscan", "off", false},
		{"enable_bitmapscan", "off", false},
		{"enable_hashjoin", "off", false},
		{"enable_mergejoin", "off", false},
		{"jit", "off", false},
		// Make the server release the locks of a client that has disappeared.
		{"client_connection_check_interval", "1000", false},
		{"tcp_keepalives_idle", "5", false},
		{"tcp_keepalives_interval", "2", false},
		{"tcp_keepalives_count", "3", false},
		{"tcp_user_timeout", "11000", false}, // keepalives are not sent while data is unacknowledged
	}
}

// keepSynchronous pins synchronous_commit to its current value for the session, so that a reload
// of the server's configuration cannot change the value after the store has checked it.
const keepSynchronous = `SELECT set_config('synchronous_commit', current_setting('synchronous_commit', true), false)
	WHERE current_setting('synchronous_commit', true) IS NOT NULL`

// set configures a session. The method needs one round trip unless the server rejects the value of
// a setting. The statement timeout is set first, so that the role's own timeout cannot abort the
// remaining statements.
func (s *Store) set(ctx context.Context, conn *pgconn.PgConn) error {
	all := s.settings()
	rows := make([]string, len(all))
	for i, one := range all {
		rows[i] = fmt.Sprintf("('%s', '%s')", one.name, one.value)
	}
	query := fmt.Sprintf(`SET %s = %s; SELECT set_config(name, value, false) FROM (VALUES %s) AS s(name, value)
	WHERE current_setting(name, true) IS NOT NULL; %s`, all[0].name, all[0].value, strings.Join(rows, ", "), keepSynchronous)
	_, err := conn.Exec(ctx, query).ReadAll()
	if unfit := checkEngine(conn, err); unfit != nil {
		return unfit
	}
	if !refused(err) {
		return err
	}
	for i, one := range all {
		query := fmt.Sprintf(`SELECT set_config('%s', '%s', false) WHERE current_setting('%[1]s', true) IS NOT NULL`, one.name, one.value)
		if _, err := conn.Exec(ctx, query).ReadAll(); err != nil && (all[i].needed || !refused(err)) {
			return fmt.Errorf("%s: %w", one.name, err)
		}
	}
	_, err = conn.Exec(ctx, keepSynchronous).ReadAll()
	return err
}

// logIgnored warns of the parts of the URL and of PGOPTIONS that have no effect.
func (s *Store) logIgnored(ctx context.Context, parameters map[string]string) {
	log := s.options.Logger
	if u, err := url.Parse(s.options.URL); err == nil {
		if _, err := url.ParseQuery(u.RawQuery); err != nil { // the error may quote a password
			s.warn(ctx, "URL", "a parameter of the PostgreSQL URL is ignored, even if it is sslmode, because it has a semicolon or an invalid % escape: "+
				"separate parameters with &")
		}
	}
	for _, one := range s.settings() {
		if named(parameters, one.name) && parameters[one.name] != one.value {
			log.WarnContext(ctx, "overriding a parameter of the PostgreSQL URL", slog.String("parameter", one.name), slog.String("value", one.value))
		}
	}
	if named(parameters, "search_path") {
		log.WarnContext(ctx, "search_path does not choose the schema of the store; use schema=NAME in the URL", slog.String("schema", s.schema))
	}
}

// named reports whether the URL or PGOPTIONS sets a parameter of the session.
func named(parameters map[string]string, name string) bool {
	options := strings.ReplaceAll(parameters["options"], "-", "_") // PostgreSQL accepts --lock-timeout=1s
	return parameters[name] != "" || strings.Contains(options, name+"=")
}
