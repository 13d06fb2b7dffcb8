package command

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern"
)

func TestCredentials(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "credentials")
	forNodes := filepath.Join(dir, "node")
	expect := func(code int, says, command string) {
		t.Helper()
		var out bytes.Buffer
		if got := Run(t.Context(), strings.Fields(command), &out, &out); got != code || !strings.Contains(out.String(), says) {
			t.Errorf("%s: exit code %d: %s", command, got, &out)
		}
	}
	expect(0, "Copy only "+forNodes, "credentials "+dir)
	expect(2, "not empty", "credentials "+dir)
	expect(0, "shop.crt", "cert client "+dir+" shop")
	for _, secret := range []string{"ca.key", "node/node.key", "node/admin.token"} {
		if info, err := os.Stat(filepath.Join(dir, secret)); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", secret, info, err)
		}
	}
	if _, err := os.Stat(filepath.Join(forNodes, "ca.key")); err == nil {
		t.Error("the nodes get the authority's key")
	}

	n, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Shards: 1, Listen: "127.0.0.1:0", Credentials: forNodes, Secure: true})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(context.Background())
	t.Setenv("QUERN_ADDR", n.GRPCAddr())
	expect(1, "connect with --credentials", "counter get k")
	expect(1, "no token was sent", "counter get k --tls-ca "+filepath.Join(dir, "ca.crt"))
	expect(2, `must be the directory "node"`, "counter get k --credentials "+dir)

	t.Setenv("QUERN_CREDENTIALS", forNodes)
	expect(0, "1", "counter add k")
	expect(0, "enforced", "cluster status")
	expect(1, "UNAUTHENTICATED", "counter get k --client-cert "+filepath.Join(dir, "shop.crt")+" --client-key "+filepath.Join(dir, "shop.key"))
	t.Setenv("QUERN_TOKEN", "another")
	expect(1, "does not belong to any user", "counter get k")
}

// A pod's address is in no certificate.
func TestCredentialsFitEveryAddress(t *testing.T) {
	dir := t.TempDir()
	if got := newFake().try(t, "credentials", dir, "--cluster", "shop", "--host", "node.example"); got.code != 0 {
		t.Fatal(got)
	}
	as := identity{Credentials: filepath.Join(dir, "node")}
	if config, err := as.tlsConfig(); err != nil || config.ServerName != "node.shop.quern.internal" {
		t.Errorf("got %+v, %v", config, err)
	}
}
