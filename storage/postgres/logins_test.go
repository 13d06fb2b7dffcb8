//go:build system || long

package postgres_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// guarded holds a server that requires TLS, a client certificate and a password. It also holds
// the credential files of one client.
type guarded struct {
	*pgproc.Server

	host, dir string
	authority *testcert.Authority
}

func newGuarded(t *testing.T) *guarded {
	t.Helper()
	g := &guarded{dir: t.TempDir(), authority: testcert.New(t, "first")}
	g.Server, g.host = testservice.PostgresTLS(t, g.authority)
	admin(t, g.Server, `CREATE ROLE app LOGIN PASSWORD 'first'`, `GRANT CREATE ON DATABASE quern TO app`)
	testcert.Replace(t, g.file("root.crt"), g.authority.PEM)
	g.authority.Issue(t, "app").Write(t, g.dir, "app")
	g.password(t, "first")
	return g
}

func (g *guarded) file(name string) string { return filepath.Join(g.dir, name) }

func (g *guarded) password(t *testing.T, password string) {
	t.Helper()
	testcert.Replace(t, g.file("pass"), fmt.Appendf(nil, "%s:5432:*:app:%s\n", g.host, password))
}

// url returns a URL that takes all credentials from files. The arguments are pairs of parameter
// names and values that override the defaults.
func (g *guarded) url(set ...string) string {
	with := url.Values{
		"sslmode": {"verify-full"}, "sslrootcert": {g.file("root.crt")}, "sslcert": {g.file("app.crt")}, "sslkey": {g.file("app.key")},
		"passfile": {g.file("pass")},
	}
	host, user := g.host, "app"
	for i := 0; i < len(set); i += 2 {
		switch name, value := set[i], set[i+1]; name {
		case "host":
			host = value
		case "user":
			user = value
		default:
			with.Set(name, value)
		}
	}
	return "postgres://" + user + "@" + host + "/quern?" + with.Encode()
}

// renewed terminates all connections of the store's database role, which forces the store to
// log in again.
func (g *guarded) renewed(t *testing.T) {
	t.Helper()
	admin(t, g.Server, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'`)
}

// lockedLog is a log buffer that can be read while it is being written.
type lockedLog struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *lockedLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *lockedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// TestCutWhileLoginsFail takes a cut while the server has a new password and the file does not. The cut must
// leave the open connections to the commits, because the store cannot replace them.
func TestCutWhileLoginsFail(t *testing.T) {
	t.Parallel()
	g := newGuarded(t)
	s := open(t, postgres.Options{URL: g.url()})
	defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	admin(t, g.Server, `ALTER ROLE app PASSWORD 'second'`)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond) // ends the cut's retries
	defer cancel()
	if _, err := readAll(ctx, s); err == nil {
		t.Error("the cut has found a connection")
	}
	wantCommit(t, s, batch(1, 1, "k", "v"), storage.Done, nil)
	g.password(t, "second")
	if all, err := readAll(t.Context(), s); err != nil || all[1]["k"] != "v" {
		t.Errorf("with the new password: %v, %v", all[1], err)
	}
}

// TestReplacedLogins replaces the password and the certificates while a store commits and reads
// continuously. Meanwhile, the store's connections are repeatedly terminated. No call may be
// refused.
func TestReplacedLogins(t *testing.T) {
	t.Parallel()
	g := newGuarded(t)
	log := &lockedLog{}
	s := open(t, postgres.Options{URL: g.url(), Cluster: "c", Logger: slog.New(slog.NewTextHandler(log, nil))})
	defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	ctx, cancel := context.WithCancel(t.Context())
	var (
		working sync.WaitGroup
		commits atomic.Int64
	)
	defer func() { cancel(); working.Wait() }()
	working.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			value := fmt.Sprint(n)
			v := s.Commit(context.WithoutCancel(ctx), []storage.Batch{batch(1, 1, "k", value)})[0]
			// Unclear is acceptable: the reply may be lost with a terminated connection.
			if v.Status == storage.Refused {
				t.Errorf("commit %d: %v", n, v.Err)
			}
			commits.Add(1)
		}
	})
	working.Go(func() {
		for ctx.Err() == nil {
			if err := s.Read(context.WithoutCancel(ctx), 1, [][]byte{[]byte("k")}, func(int, []byte) {}); err != nil {
				t.Errorf("read: %v", err)
			}
		}
	})
	works := func(after string) {
		t.Helper()
		g.renewed(t)
		before := commits.Load()
		eventually(t, func() bool { return commits.Load() > before+5 })
		if t.Failed() {
			t.Fatalf("after %s:\n%s", after, log)
		}
	}
	works("the start")
	admin(t, g.Server, `ALTER ROLE app PASSWORD 'second'`)
	g.password(t, "second")
	works("a password that the server had first")
	g.password(t, "third")
	works("a password that the server does not have yet")
	admin(t, g.Server, `ALTER ROLE app PASSWORD 'third'`)
	works("a password that the file had first")
	testcert.Replace(t, g.file("pass"), nil)
	works("an empty file of passwords")
	g.password(t, "third")

	pair := g.authority.Issue(t, "app")
	testcert.Replace(t, g.file("app.crt"), pair.Cert)
	works("a certificate without its key")
	testcert.Replace(t, g.file("app.key"), pair.Key)
	works("its key")

	second := testcert.New(t, "second")
	both := append(slices.Clone(g.authority.PEM), second.PEM...)
	testcert.Replace(t, g.file("root.crt"), both)
	servers := second.Issue(t, g.host)
	if err := errors.Join(g.Write("ca.crt", both), g.Write("server.crt", servers.Cert), g.Write("server.key", servers.Key), g.Reload(t.Context())); err != nil {
		t.Fatal(err)
	}
	second.Issue(t, "app").Write(t, g.dir, "app")
	testcert.Replace(t, g.file("root.crt"), second.PEM)
	works("another authority")
	for _, said := range []string{"rejects new connections", "ALTER ROLE", "PostgreSQL password is missing", "cannot load PostgreSQL credential files"} {
		if !strings.Contains(log.String(), said) {
			t.Errorf("the log does not say %q:\n%s", said, log)
		}
	}
	for _, secret := range []string{"first", "second", "third"} {
		if strings.Contains(log.String(), secret) {
			t.Errorf("the log has a password:\n%s", log)
		}
	}
}

// TestCertificateOfAService logs in with files that only the driver finds, with one host and with several.
func TestCertificateOfAService(t *testing.T) {
	t.Parallel()
	g := newGuarded(t)
	testcert.Replace(t, g.file("services"), fmt.Appendf(nil, "[app]\nsslcert=%s\nsslkey=%s\n", g.file("app.crt"), g.file("app.key")))
	for _, hosts := range []string{g.host, g.host + ":1," + g.host + ":5432"} {
		with := url.Values{
			"sslmode": {"verify-full"}, "sslrootcert": {g.file("root.crt")}, "service": {"app"}, "servicefile": {g.file("services")},
		}
		s := open(t, postgres.Options{URL: "postgres://app:first@" + hosts + "/quern?" + with.Encode()})
		must(t, s.Close(t.Context()))
	}
}

// TestLoginsThatFail checks that each failed login reports its cause and says what to do.
func TestLoginsThatFail(t *testing.T) {
	t.Parallel()
	g := newGuarded(t)
	other := testcert.New(t, "other")
	other.Issue(t, "app").Write(t, g.dir, "other")
	g.authority.Expired(t, "app").Write(t, g.dir, "expired")
	testcert.Replace(t, g.file("ca-other.crt"), other.PEM)
	testcert.Replace(t, g.file("wrong"), []byte("*:*:*:*:s3cret-word\n"))
	admin(t, g.Server, `CREATE ROLE old LOGIN PASSWORD 's3cret-word' VALID UNTIL '2020-01-01'`)
	for name, tt := range map[string]struct {
		url  string
		want error
		says string
	}{
		"no password":            {g.url("passfile", g.file("none")), postgres.ErrDenied, "PGPASSFILE"},
		"wrong password":         {g.url("passfile", g.file("wrong")), postgres.ErrDenied, "ALTER ROLE"},
		"password, maybe TLS":    {g.url("sslmode", "allow", "sslrootcert", "", "passfile", g.file("wrong")), postgres.ErrDenied, "ALTER ROLE"},
		"expired password":       {g.url("user", "old", "passfile", g.file("wrong")), postgres.ErrDenied, "expired"},
		"wrong authority":        {g.url("sslrootcert", g.file("ca-other.crt")), postgres.ErrUnavailable, "PGSSLROOTCERT"},
		"no authority":           {g.url("sslrootcert", g.file("none")), postgres.ErrURL, g.file("none")},
		"no certificate":         {g.url("sslcertmode", "disable"), postgres.ErrDenied, "PGSSLCERT"},
		"a stranger's":           {g.url("sslcert", g.file("other.crt"), "sslkey", g.file("other.key")), postgres.ErrDenied, "PGSSLCERT"},
		"an expired certificate": {g.url("sslcert", g.file("expired.crt"), "sslkey", g.file("expired.key")), postgres.ErrUnavailable, "PGSSLCERT"},
		"plain text":             {g.url("sslmode", "disable", "sslrootcert", ""), postgres.ErrDenied, "sslmode"},
		"half a pair":            {g.url("sslkey", ""), postgres.ErrURL, "sslkey"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, err := postgres.Open(t.Context(), postgres.Hasty(postgres.Options{URL: tt.url}))
			if err == nil {
				_ = s.Close(t.Context())
			}
			if !errors.Is(err, tt.want) || !strings.Contains(err.Error(), tt.says) {
				t.Errorf("got %v, want %v with %q", err, tt.want, tt.says)
			}
			if err != nil && strings.Contains(err.Error(), "s3cret-word") {
				t.Errorf("the password is shown: %v", err)
			}
		})
	}
}
