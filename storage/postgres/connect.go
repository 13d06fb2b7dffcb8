package postgres

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// minVersion is the oldest supported server version, in the format of server_version_num.
const minVersion = 130000

// facts are the properties that determine whether a server may be used.
type facts struct {
	version            int
	standby            bool
	fsync, synchronous string
	// process is the id of the server process for this session. Some compatible databases have no
	// such process and report 0 or -1.
	process int64
	// timeline identifies the history that the server is writing: the server's system identifier
	// and WAL timeline. The field is empty for compatible databases that have no timelines.
	timeline string
}

// Some compatible databases lack these settings; the query then returns NULL for the missing
// settings.
const (
	factsQuery = `SELECT current_setting('server_version_num'), pg_is_in_recovery(),
	current_setting('fsync', true), current_setting('synchronous_commit', true), pg_backend_pid()`
	timelineQuery = `, CASE WHEN pg_is_in_recovery() THEN '' ELSE
	(SELECT system_identifier::text FROM pg_control_system()) || '/' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8) END`
)

// check rejects servers that are too old, are standbys, or may lose acknowledged commits.
func (f facts) check() error {
	switch {
	case f.version < minVersion:
		return fmt.Errorf("%w: version %d; use PostgreSQL %d or newer", ErrTooOld, f.version/10000, minVersion/10000)
	case f.standby:
		return fmt.Errorf("%w: set the URL to the primary, or list all hosts separated by commas", ErrStandby)
	case f.fsync == "off":
		return fmt.Errorf("%w: fsync is off: set fsync = on in postgresql.conf and restart the server", ErrUnsafe)
	case f.synchronous == "off":
		return fmt.Errorf("%w: synchronous_commit is off: set it to on (or to local, remote_write, remote_apply) for this role and database, and in the URL", ErrUnsafe)
	}
	return nil
}

// Under these keys, a connection's custom data records the server's timeline and whether the
// connection goes through a pooler.
const (
	timelineKey = "quern line"
	pooledKey   = "quern pooled"
)

// validate checks each new connection. If the check fails, the next host in the URL is tried.
func (s *Store) validate(ctx context.Context, conn *pgconn.PgConn) error {
	if err := s.set(ctx, conn); err != nil {
		return fmt.Errorf("postgres: session settings: %w", err)
	}
	f, err := readFacts(ctx, conn, factsQuery+timelineQuery)
	if refusedFor(err, classBadStatement, classNotSupported, codeNotInThisState) {
		f, err = readFacts(ctx, conn, factsQuery) // this database has no timelines
	}
	if err != nil {
		return err
	}
	conn.CustomData()[timelineKey] = f.timeline
	conn.CustomData()[pooledKey] = f.process > 0 && f.process != int64(conn.PID())
	return f.check()
}

func readFacts(ctx context.Context, conn *pgconn.PgConn, query string) (facts, error) {
	result := conn.ExecParams(ctx, query, nil, nil, nil, nil).Read()
	if result.Err != nil {
		return facts{}, result.Err
	}
	row := result.Rows[0]
	version, err := strconv.Atoi(string(row[0]))
	if err != nil {
		return facts{}, fmt.Errorf("postgres: server version: %w", err)
	}
	process, err := strconv.ParseInt(string(row[4]), 10, 64)
	if err != nil {
		return facts{}, fmt.Errorf("postgres: server process: %w", err)
	}
	f := facts{version: version, standby: string(row[1]) == "t", fsync: string(row[2]), synchronous: string(row[3]), process: process}
	if len(row) > 5 {
		f.timeline = string(row[5])
	}
	return f, nil
}

// warningsKey is the key in a connection's custom data that counts the server's warnings.
const warningsKey = "quern warnings"

func onNotice(conn *pgconn.PgConn, n *pgconn.Notice) {
	if n.SeverityUnlocalized == "WARNING" {
		count, _ := conn.CustomData()[warningsKey].(int)
		conn.CustomData()[warningsKey] = count + 1
	}
}

func warnings(conn *pgx.Conn) int {
	count, _ := conn.PgConn().CustomData()[warningsKey].(int)
	return count
}

// timelineOf returns the timeline of a validated connection.
func timelineOf(conn *pgx.Conn) string {
	timeline, _ := conn.PgConn().CustomData()[timelineKey].(string)
	return timeline
}

// afterConnect verifies that a new connection has a server session to itself, even behind a
// pooler, and that the connection leads to the store that Open found.
func (s *Store) afterConnect(ctx context.Context, conn *pgx.Conn) error {
	// The pool finishes a connection even if the caller has given up. Without a timeout, a server that
	// stopped responding now would occupy this place in the pool forever.
	ctx, cancel := context.WithTimeout(ctx, s.options.Timeout)
	defer cancel()
	s.logins.accepted(ctx, conn.Config().Password)
	if err := s.keeps(ctx, conn); err != nil {
		return err
	}
	if err := s.share(ctx, conn); err != nil {
		return err
	}
	if !s.identified.Load() {
		return nil // Open has yet to create or read the id
	}
	var id []byte
	var source Source
	switch err := conn.QueryRow(ctx, s.sql.identity).Scan(&id, &source); {
	case err != nil:
		return fmt.Errorf("postgres: cluster id: %w", err)
	case !bytes.Equal(id, s.info.ClusterID[:]):
		return fmt.Errorf("%w: the cluster id changed from %x to %x: the URL now leads to a different database", ErrOtherCluster, s.info.ClusterID, id)
	case source != s.source:
		return fmt.Errorf("%w: the URL now leads to another store: one of the two was restored from a backup", ErrOtherCluster)
	}
	return nil
}

// where returns the hosts in the URL, for use in messages.
func (s *Store) where() string {
	cfg := s.pool.Config().ConnConfig
	hosts := []string{cfg.Host}
	for _, f := range cfg.Fallbacks {
		if f.Host != hosts[len(hosts)-1] {
			hosts = append(hosts, f.Host)
		}
	}
	return strings.Join(hosts, ",")
}
