package postgres

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause"
)

// Errors returned by Open. Each error is wrapped in a message that says what to do.
var (
	// ErrURL means that the URL is invalid.
	ErrURL = errors.New("postgres: bad URL")
	// ErrDenied means that the server rejects the role or its password.
	ErrDenied = cause.New(failure.StoreUnavailable, "postgres: access denied")
	// ErrNoDatabase means that the database does not exist.
	ErrNoDatabase = cause.New(failure.StoreUnavailable, "postgres: no such database")
	// ErrForeign means that the schema contains tables that are not Quern's.
	ErrForeign = errors.New("postgres: not a Quern schema")
	// ErrNewer means that a newer version of Quern created the schema.
	ErrNewer = errors.New("postgres: schema has a newer format")
	// ErrSpread means that the schema is a part of a store of several servers, which only
	// [OpenSpread] can open.
	ErrSpread = errors.New("postgres: store has several servers")
	// ErrShards means that the schema was created with a different number of shards.
	ErrShards = errors.New("postgres: wrong number of shards")
	// ErrUnfit means that the server, or a pooler in front of the server, does not provide
	// persistent sessions or working advisory locks, or is an engine that Quern does not support.
	ErrUnfit = errors.New("postgres: server lacks a required feature")
	// ErrTooOld means that the server is older than PostgreSQL 13.
	ErrTooOld = errors.New("postgres: server is too old")
	// ErrTaken means that another node is using the store in a way that excludes this node.
	ErrTaken = errors.New("postgres: store is in use by another node")
	// ErrCluster means that the schema belongs to another cluster.
	ErrCluster = errors.New("postgres: store belongs to another cluster")
)

// Errors returned by Open and by a running store.
var (
	// ErrUnavailable means that the server is unreachable or temporarily not working. Nothing was
	// done, unless the error is in an Unclear verdict. The error is retryable.
	ErrUnavailable = cause.New(failure.StoreUnavailable, "postgres: server is not available")
	// ErrStandby means that the server is not a primary, or is read-only. The error is retryable.
	ErrStandby = cause.New(failure.StoreUnavailable, "postgres: server is a standby")
	// ErrUnsafe means that the server runs with fsync=off or synchronous_commit=off, so the server
	// may lose acknowledged commits. Nothing was done.
	ErrUnsafe = cause.New(failure.StoreUnavailable, "postgres: server may lose acknowledged commits")
	// ErrOtherCluster means that a URL now leads to another store than the one that was opened.
	// Retries fail until the store is reopened.
	ErrOtherCluster = cause.New(failure.StoreUnavailable, "postgres: schema belongs to another cluster")
)

// Errors returned by a running store.
var (
	// ErrClosed means that the store was closed. A retry cannot succeed.
	ErrClosed = cause.New(failure.Stopping, "postgres: store is closed")
	// ErrFull means that the server is out of disk space or memory. Nothing was written. The error
	// is retryable.
	ErrFull = cause.New(failure.Overloaded, "postgres: server is out of disk space or memory")
	// ErrRecord means that a record was rejected; the message names the record. Nothing in the
	// batch that contains the record was written. A retry cannot succeed.
	ErrRecord = cause.New(failure.Limit, "postgres: record refused")
	// ErrShard means that the shard does not exist. A retry cannot succeed.
	ErrShard = cause.New(failure.Internal, "postgres: no such shard")
	// ErrFenced means that the shard has a different epoch. A retry with the same epoch cannot
	// succeed.
	ErrFenced = errors.New("postgres: shard has a different epoch")
	// ErrBackwards means that the server may have lost acknowledged commits in a restore or a failover.
	// Retries fail until the loss is accepted and the shard is claimed again.
	ErrBackwards = cause.New(failure.StoreUnavailable, "postgres: the store has reverted to an earlier state")
	// ErrTimeline means that a call reached a former primary after a standby was promoted.
	ErrTimeline = cause.New(failure.StoreUnavailable, "postgres: the server is on another timeline")
)

// unverifiedError is an ErrBackwards without proof that a commit is missing.
type unverifiedError struct{}

func (unverifiedError) Error() string {
	return "postgres: cannot verify that the server has all commits"
}
func (unverifiedError) Unwrap() error { return ErrBackwards }

// Errors returned by a [Spread].
var (
	// ErrServer means that this process cannot use the server of a shard. The message names the
	// server and the cause. The error is retryable.
	ErrServer = cause.New(failure.StoreUnavailable, "postgres: cannot use the server")
	// ErrChange means that a change to the list of servers was rejected. Nothing was changed.
	ErrChange = cause.New(failure.ConditionFailed, "postgres: cannot change the servers")
)

// SQLSTATE codes and classes that the store distinguishes.
const (
	codeUndefinedTable   = "42P01"
	codeNoUniqueKey      = "42P10"
	codeNoFunction       = "42883"
	codeNoPrivilege      = "42501"
	codeNoDatabase       = "3D000"
	codeBadPassword      = "28P01"
	codeBadAuthorization = "28000"
	codeTooManyConns     = "53300"
	codeReadOnly         = "25006"
	codeNotInThisState   = "55000"
	codeLockNotAvailable = "55P03"
	codeSerialization    = "40001"
	codeDeadlock         = "40P01"
	codeOutcomeUnknown   = "40003"
	classNotSupported    = "0A"
	classConnection      = "08"
	classBadLogin        = "28"
	classBadStatement    = "42"
	classNoResources     = "53"
	classBadData         = "22"
	classConstraint      = "23"
	classLimits          = "54"
)

// sqlState returns the SQLSTATE code of err, or "" if err did not come from the server.
func sqlState(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

// refused reports whether the server rejected a statement, in which case neither the statement nor
// its transaction had any effect. Any other error, whatever its code, leaves the outcome unknown:
// for example, the server or a pooler may end a connection with severity FATAL after the commit.
// The check uses the untranslated severity field, because the ordinary field may be localized.
func refused(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.SeverityUnlocalized == "ERROR" && !strings.HasPrefix(pg.Code, classConnection) && pg.Code != codeOutcomeUnknown
}

// refusedFor reports whether the server rejected a statement with a code in one of the given
// classes.
func refusedFor(err error, classes ...string) bool {
	code := sqlState(err)
	return refused(err) && slices.ContainsFunc(classes, func(class string) bool { return strings.HasPrefix(code, class) })
}

// blamesRecords reports whether the server rejected the data itself, so that a retry would fail
// too.
func blamesRecords(err error) bool {
	return refusedFor(err, classBadData, classConstraint, classLimits)
}

// lockless turns the error from a server that does not support advisory locks into ErrUnfit.
func lockless(err error) error {
	if refusedFor(err, codeNoFunction, classNotSupported) {
		return fmt.Errorf("%w: it has no advisory locks, which Quern needs to keep conflicting nodes out of the store: use a PostgreSQL server: %w", ErrUnfit, err)
	}
	return err
}

// errNotMade means that Options.BeforeCreate refused to let the schema be created.
var errNotMade = errors.New("postgres: the schema was not created")

// finalErrors need no advice from Store.explain, and a retry does not change them.
var finalErrors = []error{ErrHalf, ErrUnfinished, ErrUnfit, ErrTooOld, ErrForeign, ErrNewer, ErrShards, ErrCluster, ErrSpread, errOvertaken, errNotMade, errSlow}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// settled reports whether an error is permanent, so that a retry cannot help.
func settled(err error) bool {
	switch code := sqlState(err); {
	case isAny(err, finalErrors...), isAny(err, ErrUnsafe, ErrOtherCluster, ErrFull, ErrShard, ErrTimeline, ErrBackwards, ErrClosed, ErrChange):
		return true
	case !refused(err):
		// Another connection may succeed, unless the login was rejected.
		return strings.HasPrefix(code, classBadLogin) || code == codeNoDatabase || code == codeNoPrivilege
	case code == codeSerialization, code == codeDeadlock, code == codeLockNotAvailable:
		return false
	default:
		// Errors of class 57 and class 25 (a primary that became read-only) may be transient.
		return !strings.HasPrefix(code, "57") && !strings.HasPrefix(code, "25")
	}
}

// explain wraps a server or network error in one of the package's errors, with advice for the
// operator.
func (s *Store) explain(err error) error {
	at := fmt.Sprintf("server %s, database %q, role %q", s.where(), s.pool.Config().ConnConfig.Database, s.pool.Config().ConnConfig.User)
	var known interface{ Reason() failure.Reason }
	switch code := sqlState(err); {
	case err == nil, isAny(err, finalErrors...), errors.As(err, &known), errors.Is(err, ErrTaken), blamesRecords(err):
		return err
	case code == codeBadPassword, code == codeBadAuthorization:
		return fmt.Errorf("%w: %s: %s: %w", ErrDenied, at, loginAdvice(err), err)
	case code == codeNoDatabase:
		return fmt.Errorf("%w: %s: create it with CREATE DATABASE: %w", ErrNoDatabase, at, err)
	case code == codeNoPrivilege:
		return fmt.Errorf("%w: %s: ask the database owner to run CREATE SCHEMA %s AUTHORIZATION for this role, or to grant the role CREATE on the database: %w", ErrDenied, at, s.schema, err)
	case code == codeUndefinedTable:
		return fmt.Errorf("%w: %s: a table of the schema %q is missing; restore it from a backup: %w", ErrUnavailable, at, s.schema, err)
	case code == codeNoUniqueKey:
		return fmt.Errorf("%w: %s: the table %s.states lacks its primary key, as in a copy that was made with CREATE TABLE: "+
			"copy the whole schema with pg_dump: %w", ErrUnavailable, at, s.schema, err)
	case strings.HasPrefix(code, classNoResources) && code != codeTooManyConns:
		return fmt.Errorf("%w: %s: free some space for the server's data and write-ahead log: %w", ErrFull, at, err)
	case loginAdvice(err) != "":
		return fmt.Errorf("%w: %s: %s: %w", ErrUnavailable, at, loginAdvice(err), err)
	default:
		return fmt.Errorf("%w: %s: %w", ErrUnavailable, at, err)
	}
}
