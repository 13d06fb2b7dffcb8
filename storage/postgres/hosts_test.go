package postgres

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// imitate returns a configuration whose hosts exist only in memory, and behave as their names say. A name with
// dots has an address for each part.
func imitate(t *testing.T, hosts string, dials *atomic.Int32) *pgconn.Config {
	t.Helper()
	cfg, err := pgconn.ParseConfig("postgres://quern@" + hosts + "/quern?sslmode=disable&connect_timeout=5")
	if err != nil {
		t.Fatal(err)
	}
	cfg.LookupFunc = func(ctx context.Context, name string) ([]string, error) {
		if name == "unresolved" {
			<-ctx.Done()
		}
		return strings.Split(name, "."), ctx.Err()
	}
	cfg.DialFunc = func(ctx context.Context, _, addr string) (net.Conn, error) {
		dials.Add(1)
		name, _, _ := net.SplitHostPort(addr)
		switch name {
		case "refusing":
			return nil, syscall.ECONNREFUSED
		case "silent":
			<-ctx.Done()
			return nil, ctx.Err()
		case "slow":
			time.Sleep(firstHeadStart / 2)
		}
		near, far := net.Pipe()
		go answerLogin(far, name)
		return near, nil
	}
	began := time.Now()
	cfg.ValidateConnect = func(_ context.Context, conn *pgconn.PgConn) error {
		name := conn.ParameterStatus("name")
		if name == "standby" || (name == "promoted" && time.Since(began) < 2*time.Second) {
			return ErrStandby
		}
		conn.CustomData()[timelineKey] = map[string]string{"former": "1/1", "primary": "1/2", "slow": "1/2", "promoted": "1/3", "copy": "2/1"}[name]
		return nil
	}
	return cfg
}

func answerLogin(conn net.Conn, name string) {
	b := pgproto3.NewBackend(conn, conn)
	_, _ = b.ReceiveStartupMessage()
	switch name {
	case "frozen":
	case "empty":
		b.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: codeNoDatabase})
	default:
		b.Send(new(pgproto3.AuthenticationOk))
		b.Send(&pgproto3.ParameterStatus{Name: "name", Value: name})
		b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	}
	_ = b.Flush()
	_, _ = io.Copy(io.Discard, conn)
}

func TestLostHostsCostNoTimeout(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		hosts, want string
		first       bool // the store has not seen a primary yet
		limit       time.Duration
	}{
		{"primary,silent", "primary", true, 0},
		{"refusing,standby,empty,primary", "primary", true, 0},
		{"silent,frozen,unresolved,primary", "primary", true, firstHeadStart},
		{"silent,frozen,unresolved,primary", "primary", false, headStart},
		{"standby,silent.frozen,primary", "primary", false, headStart},
		{"silent.primary", "primary", false, headStart},
		{"silent,promoted", "promoted", false, 2*time.Second + retryPauseMax},
		{"promoted,silent", "promoted", false, 2*time.Second + retryPauseMax},
		{"slow,copy", "slow", true, firstHeadStart},
		{"slow,copy,former", "slow", false, firstHeadStart},
		{"silent,copy", "copy", false, connectTimeout},
	} {
		t.Run(c.hosts, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg, began := imitate(t, c.hosts, new(atomic.Int32)), time.Now()
				f := newFinder(cfg.LookupFunc)
				if !c.first {
					f.last = &primary{timeline: "1/2"}
				}
				if err := f.direct(t.Context(), cfg); err != nil {
					t.Fatal(err)
				}
				conn, err := pgconn.ConnectConfig(t.Context(), cfg)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close(t.Context())
				if got, took := conn.ParameterStatus("name"), time.Since(began); got != c.want || took > c.limit {
					t.Errorf("reached %s after %v, want %s within %v", got, took, c.want, c.limit)
				}
			})
		})
	}
}

func TestConnectionsShareASearch(t *testing.T) {
	t.Parallel()
	for hosts, c := range map[string]struct {
		dials int32
		err   error
	}{
		"primary":        {0, nil},
		"silent,primary": {2, nil},
		"silent,empty":   {2, context.DeadlineExceeded},
	} {
		synctest.Test(t, func(t *testing.T) {
			var dials atomic.Int32
			cfg := imitate(t, hosts, &dials)
			f := newFinder(cfg.LookupFunc)
			var connecting sync.WaitGroup
			for range defaultConns {
				connecting.Go(func() {
					if err := f.direct(t.Context(), cfg.Copy()); !errors.Is(err, c.err) || (err != nil && sqlState(err) != codeNoDatabase) {
						t.Errorf("%s: got %v", hosts, err)
					}
				})
			}
			connecting.Wait()
			if dials.Load() != c.dials {
				t.Errorf("%s: %d dials, want %d", hosts, dials.Load(), c.dials)
			}
		})
	}
}
