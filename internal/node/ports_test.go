package node_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/security/credentials"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testcert"
)

// newCredentials returns the nodes' directory of new credentials.
func newCredentials(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := credentials.Create(dir, "", nil, time.Hour); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, credentials.NodeDir)
}

// onLoopback binds loopback, whatever address the node asks for.
var onLoopback = node.Environment{Bind: func(ctx context.Context, _ string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
}}

const unenforcedFile = "enforce: false\nusers: {anonymous: {rights: [metrics]}}"

func TestPortsOnTheNetworkNeedCredentials(t *testing.T) {
	t.Parallel()
	dir := newCredentials(t)
	cert, key := filepath.Join(dir, credentials.NodeCert), filepath.Join(dir, credentials.NodeKey)
	unenforced := testcert.Replace(t, filepath.Join(dir, "unenforced.yaml"), []byte(unenforcedFile))
	for name, tt := range map[string]struct {
		cfg     node.Config
		refusal string // on the network, without Insecure
	}{
		"nothing":                  {node.Config{}, "quern credentials"},
		"only a certificate":       {node.Config{TLSCert: cert, TLSKey: key}, "no access file"},
		"the system's authorities": {node.Config{TLSCert: cert, TLSKey: key, TLSCA: "system"}, "no authority"},
		"plaintext":                {node.Config{Credentials: dir, AllowPlaintext: true}, "remove --allow-plaintext"},
		"no enforcement":           {node.Config{Credentials: dir, Access: unenforced}, "'enforce: true'"},
		"an authority":             {node.Config{TLSCert: cert, TLSKey: key, TLSCA: filepath.Join(dir, credentials.Authority)}, ""},
		"an access file":           {node.Config{Access: filepath.Join(dir, credentials.AccessFile)}, ""},
		"credentials":              {node.Config{Credentials: dir}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			open := func(listen, http string, insecure bool) error {
				cfg := tt.cfg
				cfg.Store, cfg.Shards = node.StoreMemory, 1
				cfg.Listen, cfg.HTTP = listen, http
				cfg.Insecure = insecure
				n, err := node.OpenIn(t.Context(), cfg, onLoopback)
				if err != nil {
					return err
				}
				return n.Close(t.Context())
			}
			for _, addr := range []string{":1", "0.0.0.0:1", "[::]:1", "10.0.0.1:1", "[::ffff:10.0.0.1]:1", "[fe80::1%lo]:1"} {
				for _, err := range []error{open(addr, "", false), open("127.0.0.1:1", addr, false)} {
					refused := errors.Is(err, node.ErrConfig) && strings.Contains(err.Error(), tt.refusal) && strings.Contains(err.Error(), "--insecure")
					if tt.refusal == "" && err != nil || tt.refusal != "" && !refused {
						t.Errorf("%s: got %v, want %q", addr, err, tt.refusal)
					}
				}
				if err := open(addr, addr, true); err != nil {
					t.Errorf("%s with Insecure: %v", addr, err)
				}
			}
			for _, addr := range []string{"", "127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "localhost:1"} {
				if err := open(addr, addr, false); err != nil {
					t.Errorf("%q: %v", addr, err)
				}
			}
		})
	}
}

func TestEditedAccessFileCannotOpenANode(t *testing.T) {
	t.Parallel()
	dir := newCredentials(t)
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = log.Close() })
	n := openAlone(t, node.Config{Listen: ":1", Credentials: dir, Logger: slog.New(slog.NewTextHandler(log, nil))}, onLoopback)
	testcert.Replace(t, filepath.Join(dir, credentials.AccessFile), []byte(unenforcedFile))
	poll.Within(t, time.Minute, "the node has read the file", func() bool {
		text, _ := os.ReadFile(log.Name())
		return strings.Count(string(text), "access file") > 1
	})
	if status, err := n.Status(t.Context()); err != nil || !status.GetNodes()[0].GetAccessEnforced() {
		t.Errorf("got %v, %v", status, err)
	}
}

func TestSecureContradictsInsecure(t *testing.T) {
	t.Parallel()
	cfg := node.Config{Store: node.StoreMemory, Credentials: newCredentials(t), Secure: true, Insecure: true}
	if _, err := node.Open(t.Context(), cfg); !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), "contradict") {
		t.Errorf("got %v", err)
	}
}

func TestCredentialsAreTheSubdirectory(t *testing.T) {
	t.Parallel()
	cfg := node.Config{Store: node.StoreMemory, Credentials: filepath.Dir(newCredentials(t))}
	if _, err := node.Open(t.Context(), cfg); !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), `the directory "node"`) {
		t.Errorf("got %v", err)
	}
}

func TestCredentialsNameTheCluster(t *testing.T) {
	t.Parallel()
	cfg := node.Config{Store: node.StoreMemory, Consul: "127.0.0.1:1", Cluster: "shop", Credentials: newCredentials(t)}
	if _, err := node.Open(t.Context(), cfg); !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), "pass this node's --cluster") {
		t.Errorf("got %v", err)
	}
}
