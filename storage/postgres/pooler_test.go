//go:build system

package postgres_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// bouncer starts a PgBouncer in front of a server.
func bouncer(t *testing.T, server *pgproc.Server, settings ...string) *pgproc.Bouncer {
	t.Helper()
	b, err := pgproc.StartBouncer(t.Context(), server, settings...)
	if errors.Is(err, pgproc.ErrNoBouncer) {
		testservice.Lacking(t, "pgbouncer", err.Error())
	}
	if err != nil {
		t.Fatal(err)
	}
	testservice.Used(t, "pgbouncer", b.Version())
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the pooler's log:\n%s", b.Log())
		}
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	})
	return b
}

// commitWithoutStandby makes the server wait for a standby that does not exist, and returns the
// first verdict for b that is not Done. The helper commits repeatedly, because the new setting
// takes effect with a delay.
func commitWithoutStandby(t *testing.T, server *pgproc.Server, s storage.Store, b storage.Batch) <-chan storage.Verdict {
	t.Helper()
	admin(t, server, `ALTER SYSTEM SET synchronous_standby_names = 'nobody'`, `SELECT pg_reload_conf()`)
	verdict := make(chan storage.Verdict, 1)
	go func() {
		for {
			if v := s.Commit(t.Context(), []storage.Batch{b})[0]; v.Status != storage.Done {
				verdict <- v
				return
			}
		}
	}()
	return verdict
}

// TestCommitLostBehindAPooler stops the server when the server has committed locally but is still
// waiting for a standby, and so has not replied. PgBouncer then reports the lost connection with
// an error of its own.
func TestCommitLostBehindAPooler(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	s := open(t, postgres.Hasty(postgres.Options{URL: bouncer(t, server, "pool_mode=session").URL()}))
	defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	verdict := commitWithoutStandby(t, server, s, batch(1, 1, "k", "v"))
	eventually(t, func() bool {
		return is(t, server.URL(), `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query = 'commit')`)
	})
	if err := server.Stop(); err != nil {
		t.Fatal(err)
	}
	if v := <-verdict; v.Status != storage.Unclear || !errors.Is(v.Err, postgres.ErrUnavailable) {
		t.Errorf("a commit whose answer was lost: %+v", v)
	}
	if err := server.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := get(t, s, 1, "k"); got != "v" {
		t.Errorf("the server has committed %q", got)
	}
}

// TestRestartBehindAPooler restarts the server under load, behind a PgBouncer with session
// pooling. A commit that is reported as refused must not have been written.
func TestRestartBehindAPooler(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	pooler := bouncer(t, server, "pool_mode=session", "default_pool_size=50")
	chance := rand.New(rand.NewPCG(seeds.One(t), 0))
	storm(t, pooler.URL(), 4, func() {
		moment(t, chance)
		if err := errors.Join(server.Stop(), server.Start(t.Context())); err != nil {
			t.Fatal(err)
		}
	})
}

// TestPoolerThatKeepsNoSessions checks that a pooler without session pooling is rejected with
// advice.
func TestPoolerThatKeepsNoSessions(t *testing.T) {
	t.Parallel()
	server := commonServer(t)
	for settings, want := range map[string]error{
		"pool_mode=session":     nil,
		"pool_mode=transaction": postgres.ErrUnfit,
		"pool_mode=transaction\nserver_round_robin=1\nmin_pool_size=5": postgres.ErrUnfit,
		"pool_mode=statement": postgres.ErrUnfit,
	} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			pooler := bouncer(t, server, settings)
			for _, o := range []postgres.Options{{Lone: true}, {Cluster: "blue"}} {
				o.URL = pooler.URL(schema())
				s, err := postgres.Open(t.Context(), postgres.Hasty(o))
				if err == nil {
					err = s.Close(context.WithoutCancel(t.Context()))
				}
				if !errors.Is(err, want) || want != nil && !strings.Contains(err.Error(), "transaction pooling cannot work") {
					t.Errorf("got %v, want %v", err, want)
				}
			}
		})
	}
}

// TestSettingsBehindAPooler changes the settings of a database while PgBouncer keeps server sessions that
// started with the earlier ones.
func TestSettingsBehindAPooler(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	operator := f.session(t, `SET default_transaction_read_only = off`)
	alter := func(change string) {
		_, err := operator.Exec(t.Context(), `ALTER DATABASE quern `+change)
		must(t, err)
	}
	alter(`SET synchronous_commit = local`)
	o := postgres.Hasty(postgres.Options{URL: bouncer(t, f.servers[0], "pool_mode=session").URL()})
	s := opened(t, postgres.Watchful(o))
	own(t, s, 1)
	for _, step := range []struct{ change, want string }{
		{`RESET synchronous_commit`, "on"},
		{`SET synchronous_commit = remote_apply`, "remote_apply"},
	} {
		alter(step.change)
		eventually(t, func() bool {
			value, _ := postgres.Setting(t.Context(), s, "synchronous_commit")
			return value == step.want
		})
	}

	b := batch(1, 5, "k", "w")
	b.Time = 100
	commit := func() error { return s.Commit(t.Context(), []storage.Batch{b})[0].Err }
	alter(`SET default_transaction_read_only = true`)
	uses(t, o, postgres.ErrStandby, "default_transaction_read_only is on")
	eventually(t, func() bool { return errors.Is(commit(), postgres.ErrStandby) })
	wantError(t, commit(), postgres.ErrStandby, "default_transaction_read_only is on")
	alter(`RESET default_transaction_read_only`)
	eventually(t, func() bool { return commit() == nil })
}
