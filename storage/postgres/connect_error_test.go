package postgres_test

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/quern-io/quern/storage/postgres"
)

// rejecting starts a server without TLS that rejects every login with the given error, and returns its
// address. If the code is empty, the server is stopped again, so connections are refused.
func rejecting(t *testing.T, code, message string) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	if code == "" {
		must(t, l.Close())
	}
	var serving sync.WaitGroup
	t.Cleanup(func() { _ = l.Close(); serving.Wait() })
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_ = conn.SetDeadline(time.Now().Add(time.Minute))
			b := pgproto3.NewBackend(conn, conn)
			switch first, _ := b.ReceiveStartupMessage(); first.(type) {
			case *pgproto3.SSLRequest:
				_, _ = conn.Write([]byte{'N'})
			case *pgproto3.StartupMessage:
				b.Send(&pgproto3.ErrorResponse{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: code, Message: message})
				_ = b.Flush()
			}
			_ = conn.Close()
		}
	})
	return l.Addr().String()
}

// TestConnectionErrors checks that a failed connection names its cause once, and gives advice about TLS
// only if the URL requires TLS.
func TestConnectionErrors(t *testing.T) {
	t.Parallel()
	const starting, password = "the database system is starting up", "password authentication failed"
	for name, c := range map[string]struct {
		mode, code, cause string
		kind              error
		advice            string
	}{
		"starting":           {"prefer", "57P03", starting, postgres.ErrUnavailable, ""},
		"starting, TLS last": {"allow", "57P03", starting, postgres.ErrUnavailable, ""},
		"wrong password":     {"prefer", "28P01", password, postgres.ErrDenied, "ALTER ROLE"},
		"no rule":            {"prefer", "28000", "no pg_hba.conf entry", postgres.ErrDenied, "add a line"},
		"stopped":            {"prefer", "", "dial error", postgres.ErrUnavailable, ""},
		"TLS required":       {"require", "28P01", "server refused TLS", postgres.ErrUnavailable, "set ssl = on"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := fmt.Sprintf("postgres://quern:secret@%s/quern?sslmode=%s", rejecting(t, c.code, c.cause), c.mode)
			_, err := postgres.Open(t.Context(), postgres.Hasty(postgres.Options{URL: url}))
			wantError(t, err, c.kind, c.advice)
			text := fmt.Sprint(err)
			if strings.Count(text, c.cause) != 1 || c.mode != "require" && (strings.Contains(text, "ssl = on") || strings.Contains(text, "refused TLS")) {
				t.Errorf("got %v, want only %q", err, c.cause)
			}
		})
	}
}
