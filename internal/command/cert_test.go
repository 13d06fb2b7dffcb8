package command

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCertificatesFromTheCommandLine(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tls")
	f := newFake()
	for _, tt := range []struct {
		args, says string
		code       int
	}{
		{"node " + dir, "create a certificate authority", 1},
		{"ca " + dir, "ca.crt and ca.key, valid until 20", 0},
		{"ca " + dir, "use --replace to overwrite it", 1},
		{"node " + dir + " --cluster shop --host db1.example --host 10.0.0.3", "node.crt", 0},
		{"node " + dir + " --cluster shop", "use --replace to overwrite it", 1},
		{"node " + dir + " --cluster shop --replace", "node.crt", 0},
		{"node " + dir + " --host a/b", "must be a host name or an IP address", 2},
		{"client " + dir + " ops.example", "ops.example.crt", 0},
		{"client " + dir + " ca", "cannot be used for a client", 2},
		{"client " + dir + " ../x", "must be 1 to 64", 2},
		{"client " + dir + " node.shop.quern.internal", "cannot be used for a client", 2},
		{"client " + dir + " y --days 0", "--days 0", 2},
	} {
		got := f.try(t, strings.Fields("cert "+tt.args)...)
		if got.code != tt.code || !strings.Contains(got.stdout+got.stderr, tt.says) {
			t.Errorf("%s: %v", tt.args, got)
		}
	}
	if info, err := os.Stat(filepath.Join(dir, "ops.example.key")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
	if got := f.try(t, "counter", "get", "k", "--client-cert", filepath.Join(dir, "node.crt")); got.code != 2 || !strings.Contains(got.stderr, "has no key") {
		t.Errorf("%v", got)
	}
}
