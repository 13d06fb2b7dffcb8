//go:build system

package e2e

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// certified creates a certificate authority and a node certificate for a cluster. It writes both
// to a new directory, and returns the directory.
func certified(tb testing.TB, cluster string) string {
	tb.Helper()
	dir := tb.TempDir()
	ca, err := certs.NewAuthority("test authority", time.Hour)
	if err != nil {
		tb.Fatal(err)
	}
	node, err := ca.Node(cluster, nil, time.Hour)
	if err = errors.Join(err, ca.Write(dir, "ca", false), node.Write(dir, "node", false)); err != nil {
		tb.Fatal(err)
	}
	return dir
}

// secure returns cfg with the TLS files in dir.
func secure(cfg quern.Config, dir string) quern.Config {
	cfg.TLSCert = filepath.Join(dir, "node.crt")
	cfg.TLSKey = filepath.Join(dir, "node.key")
	cfg.TLSCA = filepath.Join(dir, "ca.crt")
	return cfg
}

// TestClusterOverTLS checks that nodes authenticate each other regardless of their addresses, that
// the nodes forward operations and watches, and that a client finds the owners over TLS. In the
// mixed cluster, one node has no TLS, and the other nodes also allow plain text.
func TestClusterOverTLS(t *testing.T) {
	t.Parallel()
	consul := testservice.Consul(t, consulproc.Options{})
	for _, cluster := range []string{"strict", "mixed"} {
		t.Run(cluster, func(t *testing.T) {
			t.Parallel()
			dir := certified(t, cluster)
			ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
			defer cancel()
			nodes := make([]*quern.Node, 3)
			var opening sync.WaitGroup
			for i := range nodes {
				opening.Go(func() {
					cfg := quern.Config{Consul: consul.Addr(), Cluster: cluster, Node: fmt.Sprintf("n%d", i+1), Store: quern.StoreMemory, Shards: 32}
					if cluster == "strict" || i > 0 {
						cfg = secure(cfg, dir)
						cfg.AllowPlaintext = cluster == "mixed"
					}
					var err error
					if nodes[i], err = quern.Open(ctx, cfg); err != nil {
						t.Errorf("node %d: %v", i+1, err)
					}
				})
			}
			opening.Wait()
			if t.Failed() {
				t.FailNow()
			}
			for _, n := range nodes {
				defer n.Close(context.WithoutCancel(ctx))
				settle(ctx, t, n, len(nodes))
			}
			config := certificateHolder(t, dir, cluster, "shop").tls
			c, err := client.DialWith(ctx, nodes[1].GRPCAddr(), client.Options{TLS: config})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			for k := range 60 {
				key := fmt.Sprintf("key%d", k)
				for i, by := range []handles.Counter{nodes[0].Counter(key), nodes[1].Counter(key), nodes[2].Counter(key), c.Counter(key)} {
					if value, err := by.Add(ctx, 1); err != nil || value != int64(i)+1 {
						t.Fatalf("%s, way %d: %d, %v", key, i, value, err)
					}
				}
				for event, err := range c.Counter(key).Watch(ctx) {
					if err != nil || event.Value != 4 {
						t.Fatalf("watch %s: %+v, %v", key, event, err)
					}
					break
				}
			}
		})
	}
}

func TestTLSConfigThatCannotWork(t *testing.T) {
	t.Parallel()
	dir := certified(t, "other")
	both := secure(quern.Config{Store: quern.StoreMemory}, dir)
	half, lone, member := both, both, both
	half.TLSKey = ""
	lone.TLSCert, lone.TLSKey = "", ""
	member.Cluster, member.Consul = "test", "127.0.0.1:1"
	full := secure(quern.Config{Store: quern.StoreMemory, Access: "access.yaml", Secure: true}, certified(t, "test"))
	database, consul := full, full
	database.Store = "postgres://quern@db.example/quern?sslmode=require"
	consul.Cluster, consul.Consul = "test", "consul.example:8500"
	for says, cfg := range map[string]quern.Config{
		"needs a private key":              half,
		"certificate authority file":       lone,
		"requires TLS to PostgreSQL":       database,
		"requires TLS to Consul":           consul,
		"allowing plaintext has no effect": {Store: quern.StoreMemory, AllowPlaintext: true},
		"is for node.other.quern.internal, not for node.test.quern.internal": member,
	} {
		if n, err := quern.Open(t.Context(), cfg); !errors.Is(err, quern.ErrConfig) || !strings.Contains(err.Error(), says) {
			t.Errorf("want %q: %v, %v", says, n, err)
		}
	}
}
