package postgres

import (
	"bytes"
	"context"
	"errors"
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
	standby, readOnly  bool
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
	current_setting('fsync', true), current_setting('synchronous_commit', true), pg_backend_pid(),
	current_setting('default_transaction_read_only', true)`
	timelineQuery = `, CASE WHEN pg_is_in_recovery() THEN '' ELSE
	(SELECT system_identifier::text FROM pg_control_system()) || '/' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8) END`
)

// Reasons for rejecting a server that can also arise on an open connection.
var (
	errReadOnly = fmt.Errorf("%w or read-only: default_transaction_read_only is on: set the URL to the database that accepts writes; "+
		"to write to this one anyway, add default_transaction_read_only=off to the URL", ErrStandby)
	errFsync = fmt.Errorf("%w: fsync is off: set fsync = on in postgresql.conf; "+
		"if the provider makes commits durable without fsync, as Neon does, add check_fsync=off to the URL", ErrUnsafe)
)

// check rejects servers that are too old, do not accept writes, or may lose acknowledged commits.
func (f facts) check() error {
	switch {
	case f.version < minVersion:
		return fmt.Errorf("%w: version %d; use PostgreSQL %d or newer", ErrTooOld, f.version/10000, minVersion/10000)
	case f.standby:
		return fmt.Errorf("%w: set the URL to the primary, or list all hosts separated by commas", ErrStandby)
	case f.readOnly:
		return errReadOnly
	case f.fsync == "off":
		return errFsync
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

// beforeConnect gives a new connection its credentials and its address.
func (s *Store) beforeConnect(ctx context.Context, cfg *pgx.ConnConfig) error {
	s.logins.renew(ctx, cfg)
	return s.finder.direct(ctx, &cfg.Config)
}

// validate checks each new connection. A [finder] passes over a host that fails the check.
func (s *Store) validate(ctx context.Context, conn *pgconn.PgConn) error {
	if err := s.set(ctx, conn); errors.Is(err, ErrUnfit) {
		return err
	} else if err != nil {
		return fmt.Errorf("postgres: session settings: %w", err)
	}
	f, noTimeline := readFacts(ctx, conn, factsQuery+timelineQuery)
	err := noTimeline
	if refused(err) {
		f, err = readFacts(ctx, conn, factsQuery)
	}
	if err != nil {
		return err
	}
	pooled := f.process > 0 && f.process != int64(conn.PID())
	conn.CustomData()[timelineKey] = f.timeline
	conn.CustomData()[pooledKey] = pooled
	if pooled {
		if err := s.refresh(ctx, conn, &f); err != nil {
			discard(ctx, conn)
			return err
		}
	}
	var unchecked string
	if !s.checkFsync && f.fsync == "off" {
		f.fsync = ""
		unchecked = "fsync is off and the URL has check_fsync=off, so commits are durable only if the provider makes them so"
	} else if f.fsync == "" || f.synchronous == "" {
		unchecked = "the server does not report fsync and synchronous_commit, so commits are durable only if the provider makes them so"
	}
	if err := f.check(); err != nil {
		discard(ctx, conn)
		return err
	}
	s.warn(ctx, "durability", unchecked)
	return s.optional(ctx, noTimeline, "a failover that loses commits can go unnoticed",
		"EXECUTE ON FUNCTION pg_control_system(), pg_current_wal_lsn(), pg_walfile_name(pg_lsn)")
}

// discard keeps a pooler from reusing the session of a rejected connection. A pooler ends a session that its
// client has left inside a transaction.
func discard(ctx context.Context, conn *pgconn.PgConn) {
	_ = conn.Exec(ctx, "begin").Close() // a session that fails is not reused either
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
	f.readOnly = string(row[5]) == "on"
	if len(row) > 6 {
		f.timeline = string(row[6])
	}
	return f, nil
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
