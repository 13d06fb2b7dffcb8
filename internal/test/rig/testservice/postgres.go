package testservice

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
)

// Postgres starts a private PostgreSQL server that is removed when the test ends. Each setting is
// a postgresql.conf parameter.
func Postgres(tb testing.TB, settings ...string) *pgproc.Server {
	tb.Helper()
	server, err := pgproc.Start(tb.Context(), settings...)
	UsePostgres(tb, server, err)
	log := filepath.Join(os.TempDir(), "quern-postgres-"+rand.Text()[:8]+".log")
	tb.Logf("if the test fails, PostgreSQL's log is written to %s", log)
	tb.Cleanup(func() {
		if tb.Failed() {
			if err := os.WriteFile(log, []byte(server.Log()), 0o600); err != nil {
				tb.Error(err)
			}
		}
		if err := server.Close(); err != nil {
			tb.Error(err)
		}
	})
	return server
}

// UsePostgres takes the results of pgproc.Start. It records the server, or ends the test if there is none.
func UsePostgres(tb testing.TB, server *pgproc.Server, err error) {
	tb.Helper()
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		Impossible(tb, "postgresql", err.Error())
	case errors.Is(err, pgproc.ErrMissing):
		Lacking(tb, "postgresql", err.Error())
	case err != nil:
		tb.Fatal(err)
	}
	Used(tb, "postgresql", server.Version())
}
