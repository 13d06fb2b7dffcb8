package server_test

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/server"
)

// This is a plausible start of a connection between replicas.
const greeting = wire.StorePreface + "AFT, and what follows"

// reachStore opens a replica connection, with the given certificate or in plaintext, and returns
// the connection once the store has responded.
func reachStore(t *testing.T, s *server.Server, as certs.Files) (net.Conn, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", s.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if c := config(t, as); c != nil {
		if conn, err = certs.Handshake(ctx, conn, c, "localhost", wire.ALPN); err != nil {
			return nil, err
		}
	}
	answer := make([]byte, len(greeting))
	if _, err = io.WriteString(conn, greeting); err == nil {
		_, err = io.ReadFull(conn, answer)
	}
	if err == nil && string(answer) != greeting {
		t.Errorf("the store heard %q", answer)
	}
	return conn, err
}

// TestStoreConnections checks that only clients that may act as nodes can reach the store.
func TestStoreConnections(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	shop, other, worker := a.node(t, "shop"), a.node(t, "other"), a.client(t, "worker")
	secure := func(c *server.Config) { c.TLS, c.NodeName = source(t, shop), certs.NodeName("shop") }
	mixed := func(c *server.Config) { secure(c); c.AllowPlaintext = true }
	_, controlled := controlled(t, map[string][]string{"anonymous": {"operate"}})
	for _, test := range []struct {
		name   string
		config func(*server.Config)
		as     certs.Files
		taken  bool
	}{
		{"plain", func(*server.Config) {}, certs.Files{}, true},
		{"plain, with rights", controlled, certs.Files{}, false},
		{"no such store", func(c *server.Config) { c.Store = nil }, certs.Files{}, false},
		{"node", secure, shop, true},
		{"node of another cluster", secure, other, false},
		{"client", secure, worker, false},
		{"nobody", secure, certs.Files{CA: shop.CA}, false},
		{"plain text to TLS", secure, certs.Files{}, false},
		{"plain text beside TLS", mixed, certs.Files{}, true},
		{"client beside plain text", mixed, worker, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			s := start(t, &fake{}, func(c *server.Config) {
				c.Store = func(conn net.Conn) {
					go func() {
						defer conn.Close()
						_, _ = io.Copy(conn, conn)
					}()
				}
				test.config(c)
			})
			conn, err := reachStore(t, s, test.as)
			if (err == nil) != test.taken {
				t.Fatalf("taken: %v, %v", err == nil, err)
			}
			if !test.taken {
				return
			}
			// The connection outlives the server.
			if err := s.Stop(t.Context()); err != nil {
				t.Error(err)
			}
			if err := conn.SetDeadline(time.Now().Add(testTimeout)); err != nil {
				t.Error(err)
			}
			if _, err := io.WriteString(conn, "x"); err != nil {
				t.Error(err)
			}
			if _, err := conn.Read(make([]byte, 1)); err != nil {
				t.Errorf("after the server's end: %v", err)
			}
		})
	}
}
