//go:build system

package consul_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/consul"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// guarded holds a Consul that requires a token and certificates. It also holds the credential
// files of one client.
type guarded struct {
	*consulproc.Process

	dir       string
	authority *testcert.Authority
	token     consulproc.Token
}

func newGuarded(t *testing.T) *guarded {
	t.Helper()
	g := &guarded{dir: t.TempDir(), authority: testcert.New(t, "first")}
	g.Process = testservice.ConsulTLS(t, g.authority, g.dir)
	testcert.Replace(t, g.file("ca.crt"), g.authority.PEM)
	g.authority.Issue(t, "node").Write(t, g.dir, "node")
	g.token = testservice.ConsulToken(t, g.Process)
	testcert.Replace(t, g.file("token"), []byte(g.token.Secret+"\n"))
	return g
}

func (g *guarded) file(name string) string { return filepath.Join(g.dir, name) }

func (g *guarded) newToken(t *testing.T, rules string) consulproc.Token {
	t.Helper()
	token, err := g.Token(t.Context(), rules)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// config returns a configuration that reads the token and the certificates from the files.
func (g *guarded) config() consul.Config {
	return consul.Config{Cluster: "c", Address: "https://" + g.TLSAddr(), API: &api.Config{
		TokenFile: g.file("token"),
		TLSConfig: api.TLSConfig{CAFile: g.file("ca.crt"), CertFile: g.file("node.crt"), KeyFile: g.file("node.key")},
	}}
}

// logged is a log buffer that is safe for concurrent use.
type logged struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logged) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logged) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// TestReplacedFiles replaces the token, the certificates and the certificate authority while a
// member keeps working. The member must keep its session and its locks.
func TestReplacedFiles(t *testing.T) {
	t.Parallel()
	g := newGuarded(t)
	cfg, log := g.config(), &logged{}
	cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
	cfg.CheckTTL = time.Minute // the check is not renewed between the steps
	a := connect(t, cfg)
	session := join(t, a, "a")
	if _, err := a.Create(t.Context(), lockWrites(3, 0)); err != nil {
		t.Fatal(err)
	}
	table, err := a.Table(t.Context(), cluster.Watch{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.Acquire(t.Context(), session, lockWrites(3, table.Locks[0].Index)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	watching.Go(func() { a.Watch(ctx) })
	defer func() { cancel(); watching.Wait() }()
	// changed calls the given function to replace files. It then waits until the log has a new
	// line that contains the given text.
	changed := func(words string, replace func()) {
		t.Helper()
		before := strings.Count(log.String(), words)
		replace()
		for deadline := time.Now().Add(time.Minute); strings.Count(log.String(), words) == before; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("the log does not contain %q:\n%s", words, log)
			}
		}
	}
	const reloaded = "certificates reloaded"
	works := func(after string) {
		t.Helper()
		for range 5 {
			err := a.KeepAlive(t.Context(), session)
			for errors.Is(err, cluster.ErrUnreachable) && strings.Contains(err.Error(), "temporarily unknown") { // Consul is reloading its configuration
				err = a.KeepAlive(t.Context(), session)
			}
			if err != nil {
				t.Fatalf("after %s: %v\n%s", after, err, log)
			}
			var together sync.WaitGroup
			for range 12 { // more calls than there are idle connections, so that some open new ones
				together.Go(func() {
					held, err := a.CheckHeld(t.Context(), session, upTo(3))
					if err != nil || slices.ContainsFunc(held, func(r cluster.Result) bool { return r.Verdict != cluster.Done }) {
						t.Errorf("after %s: %v, %v", after, held, err)
					}
				})
			}
			together.Wait()
		}
		if t.Failed() {
			t.Fatal(log)
		}
	}
	works("the start")

	const inUse = "using the new Consul token"
	next := testservice.ConsulToken(t, g.Process)
	testcert.Replace(t, g.file("token"), []byte(next.Secret))
	works("a new token")
	if err := g.Revoke(t.Context(), g.token); err != nil {
		t.Fatal(err)
	}
	works("the end of the former token")
	testcert.Replace(t, g.file("token"), nil)
	works("an empty token")
	testcert.Replace(t, g.file("token"), []byte("9c1b0f2e-0000-4000-8000-2f0d7c3b1a55"))
	works("a token that Consul does not know")
	testcert.Replace(t, g.file("token"), []byte(g.newToken(t, `key_prefix "" { policy = "read" }`).Secret))
	works("a token without rights")
	if n := strings.Count(log.String(), inUse); n != 1 {
		t.Errorf("told %d times that a new token is in use, want 1:\n%s", n, log)
	}
	testcert.Replace(t, g.file("token"), []byte(next.Secret))
	works("the good token again")

	pair := g.authority.Issue(t, "node")
	changed("cannot use the certificate files", func() { testcert.Replace(t, g.file("node.crt"), pair.Cert) })
	a.Close() // force the next requests to open new connections
	works("a new certificate without its key")
	changed(reloaded, func() { testcert.Replace(t, g.file("node.key"), pair.Key) })
	a.Close()
	works("its key")

	second := testcert.New(t, "second")
	changed(reloaded, func() { testcert.Replace(t, g.file("ca.crt"), second.PEM) })
	works("an authority that is not Consul's") // calls still succeed over the connections that are already open
	both := append(slices.Clone(g.authority.PEM), second.PEM...)
	changed(reloaded, func() { testcert.Replace(t, g.file("ca.crt"), both) })
	testcert.Replace(t, g.file("consul-ca.crt"), both)
	second.Issue(t, "consul.test", "127.0.0.1").Write(t, g.dir, "consul")
	testservice.ReloadConsul(t, g.Process, second)
	a.Close()
	works("both authorities")
	changed(reloaded, func() { second.Issue(t, "node").Write(t, g.dir, "node") })
	changed(reloaded, func() { testcert.Replace(t, g.file("ca.crt"), second.PEM) })
	a.Close()
	works("the end of the former authority")

	for _, said := range []string{"rejected the new token", "the file is empty"} {
		if !strings.Contains(log.String(), said) {
			t.Errorf("the log does not say %q:\n%s", said, log)
		}
	}
}

// TestEndUnderANewToken lets a member's check expire after the token with which the member first
// registered was deleted. The agent must still be able to report the expiry to the servers.
func TestEndUnderANewToken(t *testing.T) {
	t.Parallel()
	g := newGuarded(t)
	cfg := g.config()
	cfg.CheckTTL = time.Second
	a := connect(t, cfg)
	session := join(t, a, "a")
	next := testservice.ConsulToken(t, g.Process)
	testcert.Replace(t, g.file("token"), []byte(next.Secret))
	if err := a.KeepAlive(t.Context(), session); err != nil {
		t.Fatal(err)
	}
	if err := g.Revoke(t.Context(), g.token); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for members := (cluster.Members{}); ; {
		var err error
		members, err = a.Members(ctx, cluster.Watch{Index: members.Index, Wait: time.Second})
		if err != nil {
			t.Fatalf("the servers take it to live: %v\n%s", err, g.Log())
		}
		if len(members.List) == 1 && !members.List[0].Passing {
			return
		}
	}
}

// TestVariables checks that the authority reads the same environment variables as Consul's own
// tools, and that each variable has an effect.
func TestVariables(t *testing.T) {
	g := newGuarded(t)
	other := testcert.New(t, "other")
	authorities := g.file("authorities")
	if err := os.Mkdir(authorities, 0o700); err != nil {
		t.Fatal(err)
	}
	testcert.Replace(t, filepath.Join(authorities, "ca.crt"), g.authority.PEM)
	base := map[string]string{
		"CONSUL_HTTP_ADDR": g.TLSAddr(), "CONSUL_HTTP_SSL": "true", "CONSUL_HTTP_TOKEN_FILE": g.file("token"),
		"CONSUL_CACERT": g.file("ca.crt"), "CONSUL_CLIENT_CERT": g.file("node.crt"), "CONSUL_CLIENT_KEY": g.file("node.key"),
	}
	for _, test := range []struct {
		name string
		with map[string]string
		says string // expected in the error; empty if the call must succeed
	}{
		{"all", nil, ""},
		{"token", map[string]string{"CONSUL_HTTP_TOKEN_FILE": "", "CONSUL_HTTP_TOKEN": g.token.Secret}, ""},
		{"no token", map[string]string{"CONSUL_HTTP_TOKEN_FILE": ""}, "CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE is missing"},
		{"wrong token", map[string]string{"CONSUL_HTTP_TOKEN_FILE": "", "CONSUL_HTTP_TOKEN": "9c1b0f2e-0000-4000-8000-2f0d7c3b1a55"}, "the token is invalid, expired or deleted"},
		{"no token file", map[string]string{"CONSUL_HTTP_TOKEN_FILE": g.file("none")}, g.file("none")},
		{"folder of authorities", map[string]string{"CONSUL_CACERT": "", "CONSUL_CAPATH": authorities}, ""},
		{"wrong authority", map[string]string{"CONSUL_CACERT": testcert.Replace(t, g.file("other.crt"), other.PEM)}, "CONSUL_CACERT"},
		{"no verification", map[string]string{"CONSUL_CACERT": "", "CONSUL_HTTP_SSL_VERIFY": "false"}, ""},
		{"plain text", map[string]string{"CONSUL_HTTP_SSL": ""}, "https://"},
		{"TLS to the other port", map[string]string{"CONSUL_HTTP_ADDR": g.Addr()}, "http://"},
		{"no certificate", map[string]string{"CONSUL_CLIENT_CERT": "", "CONSUL_CLIENT_KEY": ""}, "CONSUL_CLIENT_CERT"},
		{"half a pair", map[string]string{"CONSUL_CLIENT_KEY": ""}, "key must be provided"},
		{"name", map[string]string{"CONSUL_TLS_SERVER_NAME": "consul.test"}, ""},
		{"wrong name", map[string]string{"CONSUL_TLS_SERVER_NAME": "other.test"}, "CONSUL_TLS_SERVER_NAME"},
	} {
		t.Run(test.name, func(t *testing.T) {
			for name, value := range base {
				t.Setenv(name, value)
			}
			for name, value := range test.with {
				t.Setenv(name, value)
			}
			a, err := consul.New(consul.Config{Cluster: "c"})
			if err == nil {
				defer a.Close()
				_, err = a.Establish(t.Context(), cluster.Record{})
			}
			if test.says == "" && err != nil || test.says != "" && (err == nil || !strings.Contains(err.Error(), test.says)) {
				t.Errorf("%v, want %q", err, test.says)
			}
			if err != nil && strings.Contains(err.Error(), os.Getenv("CONSUL_HTTP_TOKEN")) && os.Getenv("CONSUL_HTTP_TOKEN") != "" {
				t.Errorf("the error has the token: %v", err)
			}
		})
	}
}

// TestExpiredCertificate checks that the error says when the certificate expired.
func TestExpiredCertificate(t *testing.T) {
	t.Parallel()
	authority := testcert.New(t, "authority")
	pair := authority.Expired(t, "127.0.0.1")
	cert, err := tls.X509KeyPair(pair.Cert, pair.Key)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{cert}}
	server.StartTLS()
	defer server.Close()
	ca := testcert.Replace(t, filepath.Join(t.TempDir(), "ca.crt"), authority.PEM)
	a := connect(t, consul.Config{Cluster: "c", Address: server.URL, API: &api.Config{TLSConfig: api.TLSConfig{CAFile: ca}}})
	_, err = a.Establish(t.Context(), cluster.Record{})
	if !errors.Is(err, cluster.ErrUnreachable) || !strings.Contains(err.Error(), "expired at") || !strings.Contains(err.Error(), "renew Consul's certificate") {
		t.Error(err)
	}
}

// TestEachRight removes each permission that the manual lists, one at a time, and checks that the
// error names the missing permission.
func TestEachRight(t *testing.T) {
	t.Parallel()
	g := newGuarded(t)
	lines := strings.Split(strings.TrimSpace(testservice.ConsulRules(t)), "\n")
	for i, line := range lines {
		right, _, _ := strings.Cut(line, " ")
		t.Run(right, func(t *testing.T) {
			t.Parallel()
			token := g.newToken(t, strings.Join(slices.Delete(slices.Clone(lines), i, i+1), "\n"))
			cfg := g.config()
			cfg.API.TokenFile, cfg.API.Token = "", token.Secret
			a := connect(t, cfg)
			_, err := a.Establish(t.Context(), cluster.Record{})
			if err == nil {
				_, err = a.Join(t.Context(), member(right), cluster.MaxLockDelay)
			}
			if err == nil {
				_, err = a.Members(t.Context(), cluster.Watch{})
			}
			if !errors.Is(err, cluster.ErrDenied) || !strings.Contains(err.Error(), right) {
				t.Errorf("%v", err)
			}
		})
	}
}
