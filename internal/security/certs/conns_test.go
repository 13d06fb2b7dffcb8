package certs_test

import (
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/internal/security/certs"
)

// accept returns a tracked connection from a client, which reads until the connection is closed.
func accept(t *testing.T, server, client *certs.Source) *tls.Conn {
	t.Helper()
	here, there := net.Pipe()
	t.Cleanup(func() { _ = here.Close() })
	go func() {
		config := client.Client()
		config.VerifyConnection = nil
		_, _ = io.Copy(io.Discard, tls.Client(there, config))
	}()
	c := tls.Server(here, server.Server())
	if err := c.HandshakeContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	server.Track(c)
	return c
}

func TestRemovedAuthorityLosesItsConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		old := write(t, t.TempDir(), authority(t, year), year)
		ca := authority(t, year)
		brief := write(t, t.TempDir(), ca, time.Minute)
		node := write(t, t.TempDir(), ca, year)
		oldText, errOld := os.ReadFile(old.CA)
		newText, errNew := os.ReadFile(node.CA)
		if err := errors.Join(errOld, errNew, os.WriteFile(node.CA, slices.Concat(oldText, newText), 0o600)); err != nil {
			t.Fatal(err)
		}
		server, err := certs.Open(node, "", slog.New(slog.DiscardHandler), metrics.NewSet())
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		fromOld := accept(t, server, load(t, old))
		fromExpired := accept(t, server, load(t, brief))
		time.Sleep(2 * time.Minute)

		if err := os.WriteFile(node.CA, newText, 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		if _, err := fromOld.Write([]byte("x")); err == nil {
			t.Error("the connection of the removed authority is still open")
		}
		if _, err := fromExpired.Write([]byte("x")); err != nil {
			t.Errorf("the connection of a trusted authority was closed: %v", err)
		}
	})
}
