package postgres_test

import (
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/quern-io/quern/storage/postgres"
)

// An engine imitates the beginning of a session on another database.
type engine struct{ parameter, value, refusal string }

func (e engine) serve(t *testing.T, conn net.Conn) {
	t.Helper()
	defer conn.Close()
	b := pgproto3.NewBackend(conn, conn)
	if _, err := b.ReceiveStartupMessage(); err != nil {
		return
	}
	b.Send(&pgproto3.AuthenticationOk{})
	b.Send(&pgproto3.ParameterStatus{Name: e.parameter, Value: e.value})
	for {
		b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
		_ = b.Flush() // if this fails, so does Receive
		message, _ := b.Receive()
		query, ok := message.(*pgproto3.Query)
		if !ok {
			return
		}
		if !strings.HasPrefix(query.String, "SET statement_timeout") {
			t.Errorf("the store went on with %s", query.String)
		}
		if e.refusal != "" {
			b.Send(&pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: "0A000", Message: e.refusal})
		}
	}
}

func TestDistributedEnginesAreRefusedByName(t *testing.T) {
	t.Parallel()
	for name, e := range map[string]engine{
		"CockroachDB": {"crdb_version", "CockroachDB CCL v25.2.0", ""},
		"YugabyteDB":  {"server_version", "15.12-YB-2025.1.0.0-b0", ""},
		"Aurora DSQL": {"server_version", "16.9", `setting configuration parameter "statement_timeout" not supported`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
			must(t, err)
			var serving sync.WaitGroup
			defer serving.Wait()
			defer l.Close()
			serving.Go(func() {
				for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
					serving.Go(func() { e.serve(t, conn) })
				}
			})
			o := postgres.Options{URL: "postgres://quern@" + l.Addr().String() + "/quern?sslmode=disable"}
			_, err = postgres.Open(t.Context(), o)
			wantError(t, err, postgres.ErrUnfit, name+" is not supported")
			o.Cluster = "blue"
			_, err = postgres.OpenSpread(t.Context(), o)
			wantError(t, err, postgres.ErrUnfit, name+" is not supported")
		})
	}
}
