// Package testcert creates certificate authorities and valid or expired certificates for tests.
// The package also replaces files atomically, as an operator would to rotate certificates.
package testcert

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/security/certs"
)

const valid = 24 * time.Hour

// Authority is a certificate authority. The methods of an Authority may be called concurrently.
type Authority struct {
	pair *certs.Pair
	// PEM is the authority's own certificate.
	PEM []byte
}

// New creates a self-signed certificate authority.
func New(tb testing.TB, name string) *Authority {
	tb.Helper()
	pair, err := certs.NewAuthority(name, valid)
	if err != nil {
		tb.Fatal(err)
	}
	return &Authority{pair, read(tb, pair).Cert}
}

// Pair is a PEM-encoded certificate and its private key.
type Pair struct{ Cert, Key []byte }

// Issue returns a certificate that is valid for both server and client authentication. hosts are
// DNS names or IP addresses.
func (a *Authority) Issue(tb testing.TB, hosts ...string) Pair {
	tb.Helper()
	return a.issue(tb, valid, hosts)
}

// Ending is like the method Issue, but the certificate is in the last quarter of its lifetime.
func (a *Authority) Ending(tb testing.TB, hosts ...string) Pair {
	tb.Helper()
	return a.issue(tb, time.Hour, hosts)
}

// Expired is like Issue, but the certificate expired a minute ago.
func (a *Authority) Expired(tb testing.TB, hosts ...string) Pair {
	tb.Helper()
	return a.issue(tb, -time.Minute, hosts)
}

func (a *Authority) issue(tb testing.TB, valid time.Duration, hosts []string) Pair {
	tb.Helper()
	pair, err := a.pair.Node("test", hosts, valid)
	if err != nil {
		tb.Fatal(err)
	}
	return read(tb, pair)
}

func read(tb testing.TB, pair *certs.Pair) Pair {
	tb.Helper()
	folder := tb.TempDir()
	if err := pair.Write(folder, "a", false); err != nil {
		tb.Fatal(err)
	}
	cert, err := os.ReadFile(filepath.Join(folder, "a.crt"))
	if err != nil {
		tb.Fatal(err)
	}
	key, err := os.ReadFile(filepath.Join(folder, "a.key"))
	if err != nil {
		tb.Fatal(err)
	}
	return Pair{cert, key}
}

// Write writes NAME.crt and then NAME.key in the given directory, and returns both paths.
func (p Pair) Write(tb testing.TB, folder, name string) (cert, key string) {
	tb.Helper()
	return Replace(tb, filepath.Join(folder, name+".crt"), p.Cert), Replace(tb, filepath.Join(folder, name+".key"), p.Key)
}

// Replace atomically creates or replaces a file, and returns the file's path.
func Replace(tb testing.TB, path string, text []byte) string {
	tb.Helper()
	next := path + ".new"
	if err := os.WriteFile(next, text, 0o600); err != nil {
		tb.Fatal(err)
	}
	if err := os.Rename(next, path); err != nil {
		tb.Fatal(err)
	}
	return path
}
