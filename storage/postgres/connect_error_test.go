package postgres_test

import (
	"errors"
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
// address. If the code is empty, connections are refused: the port then belongs to the client's
// end of an open connection, so that no other test can get it.
func rejecting(t *testing.T, code, message string) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	if code == "" {
		t.Cleanup(func() { _ = l.Close() })
		client := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}
		conn, err := client.DialContext(t.Context(), "tcp", l.Addr().String())
		must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		return conn.LocalAddr().String()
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
		"no free connection": {"prefer", "53300", "too many clients", postgres.ErrUnavailable, "pool_max_conns"},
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

// TestServersThatAreRefused checks that servers are rejected if they are too old, are standbys, or
// may lose acknowledged commits.
func TestServersThatAreRefused(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		version            int
		standby            bool
		fsync, synchronous string
		want               error
	}{
		"fit":                {150000, false, "on", "on", nil},
		"without settings":   {130000, false, "", "", nil},
		"waits for standbys": {150000, false, "on", "remote_apply", nil},
		"old":                {120018, false, "on", "on", postgres.ErrTooOld},
		"standby":            {150000, true, "on", "on", postgres.ErrStandby},
		"fsync off":          {150000, false, "off", "on", postgres.ErrUnsafe},
		"commit off":         {150000, false, "on", "off", postgres.ErrUnsafe},
	} {
		if err := postgres.CheckFacts(tt.version, tt.standby, tt.fsync, tt.synchronous); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}
