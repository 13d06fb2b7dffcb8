//go:build system

package postgres_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// opened is like open, but closes the store when the test ends.
func opened(tb testing.TB, o postgres.Options) *postgres.Store {
	tb.Helper()
	s := open(tb, o)
	tb.Cleanup(func() { _ = s.Close(context.WithoutCancel(tb.Context())) })
	return s
}

// A warningLog collects a store's warnings.
type warningLog struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *warningLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *warningLog) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// wantOnce checks that each text was logged once.
func (l *warningLog) wantOnce(t *testing.T, texts ...string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, text := range texts {
		if n := strings.Count(l.text.String(), text); n != 1 {
			t.Errorf("%q was logged %d times:\n%s", text, n, &l.text)
		}
	}
}

// TestReadOnlyFence checks that neither a running store nor a new one writes to a read-only database, unless
// the URL asks for that.
func TestReadOnlyFence(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	operator := f.session(t, `SET default_transaction_read_only = off`)
	alter := func(statement string) {
		_, err := operator.Exec(t.Context(), statement)
		must(t, errors.Join(err, f.servers[0].Reload(t.Context())))
	}
	for _, scope := range []string{"DATABASE quern", "ROLE quern", "SYSTEM"} {
		o := postgres.Hasty(postgres.Options{URL: f.fresh().url(0) + "&target_session_attrs=read-write"})
		measured := postgres.Watchful(o)
		measured.Metrics = metrics.NewSet()
		s := opened(t, measured)
		own(t, s, 1)
		commit := func() error { return s.Commit(t.Context(), []storage.Batch{batch(1, 5, "k", "w")})[0].Err }
		alter(`ALTER ` + scope + ` SET default_transaction_read_only = true`)
		eventually(t, func() bool { return errors.Is(commit(), postgres.ErrStandby) })
		if measured.Metrics.GetOrCreateGauge("quern_store_open", nil).Get() != 0 {
			t.Error("a read-only store counts as open")
		}
		uses(t, o, postgres.ErrStandby, "default_transaction_read_only is on")
		uses(t, postgres.Options{URL: f.fresh().url(0) + "&default_transaction_read_only=off"}, nil, "")
		alter(`ALTER ` + scope + ` RESET default_transaction_read_only`)
		eventually(t, func() bool { return commit() == nil })
		must(t, s.Close(t.Context()))
	}
}

// TestStricterCommitsApply checks that open sessions do not keep a weaker synchronous_commit.
func TestStricterCommitsApply(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t, "synchronous_commit=remote_write")
	admin(t, server, `ALTER ROLE quern SET synchronous_commit = local`)
	s := opened(t, postgres.Watchful(postgres.Options{URL: server.URL("pool_max_conns=1")}))
	for _, step := range []struct{ change, want string }{
		{`RESET synchronous_commit`, "remote_write"},
		{`SET synchronous_commit = remote_apply`, "remote_apply"},
	} {
		admin(t, server, `ALTER ROLE quern `+step.change)
		eventually(t, func() bool {
			value, _ := postgres.Setting(t.Context(), s, "synchronous_commit")
			return value == step.want
		})
	}
}

// TestUnloggedTable checks the warning about a table that the server empties after a crash.
func TestUnloggedTable(t *testing.T) {
	t.Parallel()
	f := commonFarm(t)
	s := openSpread(t, f.options(nil))
	f.exec(t, 0, `ALTER TABLE SCHEMA.states SET UNLOGGED`)
	f.exec(t, 0, grantIn(t, s))
	must(t, problem(t, s, "main"))
	if got := s.Warnings(); len(got) > 0 {
		t.Errorf("warnings after the advice was followed: %q", got)
	}
}

// TestRejectedBeat checks the warning while the server accepts commits, but not the writes by which a failover
// is judged.
func TestRejectedBeat(t *testing.T) {
	t.Parallel()
	f := commonFarm(t)
	s := openSpread(t, postgres.Watchful(postgres.Options{URL: f.url(0)}))
	f.exec(t, 0, `ALTER TABLE SCHEMA.history ADD CONSTRAINT frozen CHECK (false) NOT VALID`)
	eventually(t, func() bool { return strings.Contains(fmt.Sprint(s.Warnings()), "frozen") })
	f.exec(t, 0, `ALTER TABLE SCHEMA.history DROP CONSTRAINT frozen`)
	eventually(t, func() bool { return len(s.Warnings()) == 0 })
}

// TestParameters checks that each parameter of a URL either has its effect or is named in the log.
func TestParameters(t *testing.T) {
	t.Parallel()
	var log warningLog
	url := testservice.Postgres(t).URL("options=-c%20work_mem%3D7MB%20--lock-timeout%3D9s", "application_name=a+b%20c",
		"statement_timeout=1000", "search_path=app", "sslmode=verify-full;schema=app")
	s := opened(t, postgres.Options{URL: url, Logger: log.logger()})
	for name, want := range map[string]string{"work_mem": "7MB", "application_name": "a+b c"} {
		if got, err := postgres.Setting(t.Context(), s, name); err != nil || got != want {
			t.Errorf("%s is %q, %v, want %q", name, got, err, want)
		}
	}
	log.wantOnce(t, "parameter=lock_timeout", "parameter=statement_timeout", "use schema=NAME", "has a semicolon")
	if got := s.Warnings(); len(got) != 1 || !strings.Contains(got[0], "has a semicolon") {
		t.Errorf("warnings %q, want one about the ignored sslmode", got)
	}
}

func TestDurableWithoutFsync(t *testing.T) {
	t.Parallel()
	var log warningLog
	server := testservice.Postgres(t, "fsync=off")
	uses(t, postgres.Options{URL: server.URL()}, postgres.ErrUnsafe, "add check_fsync=off")
	uses(t, postgres.Options{URL: server.URL("check_fsync=never")}, postgres.ErrURL, "must be on or off")
	uses(t, postgres.Options{URL: server.URL("check_fsync=off"), Logger: log.logger()}, nil, "")
	log.wantOnce(t, "fsync is off")
}

// TestMissingGrant checks that a role that may not read the timeline gets a warning, and that following the
// advice does not look like a failover.
func TestMissingGrant(t *testing.T) {
	t.Parallel()
	const advice = "GRANT EXECUTE ON FUNCTION pg_control_system()"
	f := newFarm(t, 1)
	f.exec(t, 0, `CREATE ROLE plain LOGIN; GRANT CREATE ON DATABASE quern TO plain; REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC`)
	var log warningLog
	o := postgres.Options{URL: f.servers[0].URLAs("plain", "", pgproc.Role), Logger: log.logger()}
	s := openSpread(t, o)
	own(t, s, 1)
	log.wantOnce(t, advice)
	f.exec(t, 0, grantIn(t, s))
	restarted := openSpread(t, o)
	must(t, errors.Join(problem(t, restarted, "main"), problem(t, s, "main")))
	wantCommit(t, s, batch(1, 5, "l", "v"), storage.Done, nil)
	log.wantOnce(t, advice)
}

// TestStartDuringDump opens a store while a session holds the locks of pg_dump. The first start also has to
// add tables to the schema of an earlier release, which the role of the dump must be able to read.
func TestStartDuringDump(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	must(t, openSpread(t, f.options(nil)).Close(t.Context()))
	f.exec(t, 0, `DROP TABLE IF EXISTS SCHEMA.history, SCHEMA.commits;
	CREATE ROLE dumper; GRANT USAGE ON schema SCHEMA TO dumper; GRANT SELECT ON ALL TABLES IN schema SCHEMA TO dumper`)
	for _, tables := range []string{"SCHEMA.meta, SCHEMA.shards, SCHEMA.states", "SCHEMA.history, SCHEMA.commits"} {
		f.session(t, `SET ROLE dumper; BEGIN; LOCK TABLE `+tables+` IN ACCESS SHARE MODE`)
		s := openSpread(t, f.options(nil))
		must(t, errors.Join(problem(t, s, "main"), s.Close(t.Context())))
	}
	uses(t, postgres.Options{URL: f.url(0), Lone: true}, nil, "")
}

// TestCheckOfLargeStore makes counting the records take longer than a call may.
func TestCheckOfLargeStore(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	f.exec(t, 0, `CREATE ROLE plain LOGIN; GRANT CREATE ON DATABASE quern TO plain`)
	s := opened(t, postgres.Hasty(postgres.Options{URL: f.servers[0].URLAs("plain", "", pgproc.Role), Timeout: time.Second}))
	f.exec(t, 0, `INSERT INTO quern.states VALUES (1, 'k', 'v'); ALTER TABLE quern.states ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
	CREATE POLICY slow ON quern.states USING (pg_sleep(1.1) IS NOT NULL)`)
	if records, err := s.Check(t.Context()); err != nil || records != 1 {
		t.Errorf("%d records, %v", records, err)
	}
	f.exec(t, 0, `DELETE FROM quern.states; ALTER TABLE quern.states DROP CONSTRAINT states_pkey`)
	_, err := s.Check(t.Context())
	wantError(t, err, postgres.ErrHalf, "2 of 3 primary keys")
}
