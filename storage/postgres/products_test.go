//go:build system

package postgres_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// This helper returns SQL that replaces a built-in function with one that has the given body.
func replaced(signature, returns, body string) string {
	name, _, _ := strings.Cut(signature, "(")
	return `ALTER FUNCTION pg_catalog.` + signature + ` RENAME TO former_` + name + `;
	CREATE FUNCTION pg_catalog.` + signature + ` RETURNS ` + returns + ` LANGUAGE plpgsql AS $$ BEGIN ` + body + ` END $$`
}

// TestOtherProducts imitates databases that speak PostgreSQL's protocol but lack some of
// PostgreSQL's functions. The store must either work or report what is missing.
func TestOtherProducts(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	for name, tt := range map[string]struct {
		lacks      []string
		lone, many error
		says       string
	}{
		"no log positions, as Amazon Aurora": {lacks: []string{
			replaced("pg_current_wal_lsn()", "pg_lsn", `RAISE 'wal_level must be set to ''logical''' USING ERRCODE = '55000';`),
		}},
		"no control file": {lacks: []string{`ALTER FUNCTION pg_catalog.pg_control_system() RENAME TO former`}},
		"advisory locks that are refused": {
			[]string{replaced("pg_advisory_xact_lock(bigint)", "void", `RAISE 'not yet implemented' USING ERRCODE = '0A000';`)},
			postgres.ErrUnfit, postgres.ErrUnfit, "it has no advisory locks",
		},
		"no advisory locks": {
			[]string{`ALTER FUNCTION pg_catalog.pg_advisory_xact_lock(bigint) RENAME TO former`},
			postgres.ErrUnfit, postgres.ErrUnfit, "it has no advisory locks",
		},
		"advisory locks that do nothing": {
			[]string{replaced("pg_advisory_lock(bigint)", "void", "")},
			postgres.ErrUnfit, nil, "does not hold it",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			database := "product" + strings.TrimPrefix(schema(), "schema=test_")
			admin(t, server, `CREATE DATABASE `+database)
			url := server.URLAs(pgproc.Role, "", database)
			conn, err := pgx.Connect(t.Context(), url)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = conn.Close(context.WithoutCancel(t.Context())) }()
			for _, lack := range tt.lacks {
				if _, err := conn.Exec(t.Context(), lack, pgx.QueryExecModeSimpleProtocol); err != nil {
					t.Fatal(err)
				}
			}
			uses(t, postgres.Options{URL: url, Lone: true}, tt.lone, tt.says)
			uses(t, postgres.Options{URL: url, Cluster: "blue"}, tt.many, tt.says)
		})
	}
}

// This helper opens a store, and then writes to it and reads from it. If an error is given, the
// helper expects Open to fail instead.
func uses(t *testing.T, o postgres.Options, want error, says string) {
	t.Helper()
	s, err := postgres.Open(t.Context(), postgres.Hasty(o))
	if !errors.Is(err, want) || want != nil && !strings.Contains(err.Error(), says) {
		t.Errorf("got %v, want %v with %q", err, want, says)
	}
	if err != nil {
		return
	}
	defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()
	raised, err := s.Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: 1, Incarnation: self}})
	if err != nil {
		t.Fatal(err)
	}
	epoch := raised[0].Epoch
	wantCommit(t, s, batch(1, epoch, "k", "v"), storage.Done, nil)
	if got := get(t, s, 1, "k"); got != "v" {
		t.Errorf("read %q", got)
	}
}

// TestHostileRole gives the database role harmful default settings, and checks that the store
// overrides those settings.
func TestHostileRole(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	admin(t, server, `CREATE ROLE hostile LOGIN SUPERUSER`)
	hostile := map[string][2]string{ // the role's default, and the value that the session must have
		"client_min_messages":                 {"error", "warning"},
		"idle_session_timeout":                {"300ms", "0"},
		"idle_in_transaction_session_timeout": {"1ms", "3s"},
		"default_transaction_isolation":       {"serializable", "read committed"},
		"statement_timeout":                   {"300ms", "10s"},
		"lock_timeout":                        {"1ms", "2s"},
		"exit_on_error":                       {"on", "off"},
		"client_encoding":                     {"LATIN1", "UTF8"},
		"standard_conforming_strings":         {"off", "on"},
	}
	for name, values := range hostile {
		admin(t, server, `ALTER ROLE hostile SET `+name+` = '`+values[0]+`'`)
	}
	var proofs atomic.Int64
	s := open(t, postgres.Options{
		URL: server.URLAs("hostile", "", pgproc.Role), Lone: true,
		OnProof: func(_ time.Duration) { proofs.Add(1) },
		OnLost:  func(err error) { t.Errorf("the lock was lost: %v", err) },
	})
	defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()
	for name, values := range hostile {
		if got, err := postgres.Setting(t.Context(), s, name); err != nil || got != values[1] {
			t.Errorf("%s is %q, %v, want %q", name, got, err, values[1])
		}
	}
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	wantCommit(t, s, batch(1, 1, "k", "v"), storage.Done, nil)
	eventually(t, func() bool { return proofs.Load() > 3 }) // stay idle beyond the role's timeout
	wantCommit(t, s, batch(1, 1, "k", "w"), storage.Done, nil)

	// The server reports an interrupted wait for a standby only with a warning.
	verdict := commitWithoutStandby(t, server, s, batch(1, 1, "k", "x"))
	const cancel = `SELECT coalesce(bool_or(pg_cancel_backend(pid)), false) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query = 'commit'`
	eventually(t, func() bool { return is(t, server.URL(), cancel) })
	if v := <-verdict; v.Status != storage.Unclear {
		t.Errorf("a commit that did not wait for its standby: %+v", v)
	}
}
