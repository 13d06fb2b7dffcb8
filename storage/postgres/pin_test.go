//go:build system

package postgres_test

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// pin returns the context of a pin, and the function that ends it.
func pin(t *testing.T, s *postgres.Store) (pinned context.Context, end func()) {
	t.Helper()
	ctx, end := context.WithCancel(t.Context())
	taken, failed := make(chan context.Context), make(chan error, 1)
	go func() {
		failed <- s.Pin(ctx, func(ctx context.Context) error {
			taken <- ctx
			<-ctx.Done()
			return nil
		})
	}()
	select {
	case pinned = <-taken:
	case err := <-failed:
		t.Fatal(err)
	}
	return pinned, end
}

func TestPins(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	s := open(t, postgres.Options{URL: server.URL()})
	t.Cleanup(func() { s.Close(context.WithoutCancel(t.Context())) })
	read := func(ctx context.Context) error { return s.Read(ctx, 0, [][]byte{{'a'}}, func(int, []byte) {}) }
	const exporters = "from pg_stat_activity where state = 'idle in transaction'"

	t.Run("overlapping pins do not keep one transaction open", func(t *testing.T) {
		conn, err := pgx.Connect(t.Context(), server.URL())
		must(t, err)
		defer conn.Close(t.Context())
		oldest := func() (began string) {
			must(t, conn.QueryRow(t.Context(), "select min(xact_start)::text "+exporters).Scan(&began))
			return began
		}
		earlier, endEarlier := pin(t, s)
		for first := oldest(); oldest() == first; {
			later, endLater := pin(t, s)
			must(t, s.Isolate(earlier, read))
			endEarlier()
			earlier, endEarlier = later, endLater //nolint:fatcontext // the pins are independent
		}
	})
	t.Run("a lost pin shows no other moment", func(t *testing.T) {
		lost, _ := pin(t, s)
		must(t, server.Kill())
		must(t, server.Start(t.Context()))
		fill(t, s, 0, "a")
		later, _ := pin(t, s)
		must(t, s.Isolate(later, read))
		wantError(t, s.Isolate(lost, read), postgres.ErrUnavailable, "snapshot has been lost")
	})
	t.Run("without the right to export, a pin is a snapshot", func(t *testing.T) {
		admin(t, server, "revoke execute on function pg_export_snapshot from public",
			"create role plain login password 'secret'", "create schema plain authorization plain")
		plain := open(t, postgres.Options{URL: server.URLAs("plain", "secret", "quern", "schema=plain")})
		defer plain.Close(t.Context())
		pinned, end := pin(t, plain)
		defer end()
		if storage.SnapshotOf(pinned) == nil {
			t.Error("the pin has no snapshot")
		}
	})
}
