package testservice

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testcert"
)

// PostgresTLS starts a private PostgreSQL server that also listens on TCP port 5432, at the host
// address that the function returns. TCP clients need TLS, a certificate signed by the given
// authority, and a password.
func PostgresTLS(tb testing.TB, authority *testcert.Authority, settings ...string) (server *pgproc.Server, host string) {
	tb.Helper()
	// Give each server its own loopback address.
	host = fmt.Sprintf("127.%d.%d.%d", 64+rand.N(128), rand.N(256), 1+rand.N(254))
	server = Postgres(tb, append([]string{"listen_addresses=" + host}, settings...)...)
	pair := authority.Issue(tb, host, "postgres.test")
	const rules = "local all locked scram-sha-256\nlocal all all trust\nlocal replication all trust\n" +
		"hostssl all all all scram-sha-256 clientcert=verify-ca\n"
	err := errors.Join(
		server.Write("server.crt", pair.Cert), server.Write("server.key", pair.Key), server.Write("ca.crt", authority.PEM),
		server.Write("pg_hba.conf", []byte(rules)), server.Write("postgresql.auto.conf", []byte("ssl = on\nssl_ca_file = 'ca.crt'\n")),
		server.Stop(), server.Start(tb.Context()),
	)
	if err != nil {
		tb.Fatal(err)
	}
	return server, host
}

// ConsulTLS starts a private Consul agent that requires ACL tokens. The agent's HTTPS interface
// also requires client certificates signed by the given authority. The agent reads consul-ca.crt,
// consul.crt and consul.key from the given directory, and reloads these files on SIGHUP.
func ConsulTLS(tb testing.TB, authority *testcert.Authority, folder string) *consulproc.Process {
	tb.Helper()
	files := &consulproc.TLS{Clients: true, CA: testcert.Replace(tb, filepath.Join(folder, "consul-ca.crt"), authority.PEM)}
	files.Cert, files.Key = authority.Issue(tb, "consul.test", "127.0.0.1").Write(tb, folder, "consul")
	return Consul(tb, consulproc.Options{Dir: filepath.Join(folder, "consul"), ACL: true, TLS: files})
}

// ReloadConsul makes an agent reload its files, and waits until the agent presents a certificate
// signed by the given authority.
func ReloadConsul(tb testing.TB, p *consulproc.Process, of *testcert.Authority) {
	tb.Helper()
	if err := p.Signal(syscall.SIGHUP); err != nil {
		tb.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(of.PEM)
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: roots}}
	for {
		conn, err := dialer.DialContext(tb.Context(), "tcp", p.TLSAddr())
		if err == nil {
			_ = conn.Close() // the handshake has verified the certificate
			return
		}
		if _, former := errors.AsType[*tls.CertificateVerificationError](err); !former {
			tb.Fatal(err)
		}
	}
}

// ConsulToken creates a token with the permissions that the manual lists for a node.
func ConsulToken(tb testing.TB, p *consulproc.Process) consulproc.Token {
	tb.Helper()
	token, err := p.Token(tb.Context(), ConsulRules(tb))
	if err != nil {
		tb.Fatal(err)
	}
	return token
}

var rules = regexp.MustCompile("(?s)```hcl\n(key_prefix .*?)```")

// ConsulRules returns the ACL rules that the manual lists for a node.
func ConsulRules(tb testing.TB) string {
	tb.Helper()
	folder, err := os.Getwd()
	if err != nil {
		tb.Fatal(err)
	}
	for ; folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		page, err := os.ReadFile(filepath.Join(folder, "docs", "reference", "operations.md"))
		if err != nil {
			continue
		}
		if found := rules.FindSubmatch(page); found != nil {
			return string(found[1])
		}
	}
	tb.Fatal("found no ACL rules for Consul in docs/reference/operations.md")
	return ""
}
