//go:build system

package postgres_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage/postgres"
)

func TestACanceledReadKeepsItsConnectionUnlessItIsSlow(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t) // the slow read may outlast the test
	send := func(query string) error {
		conn, err := pgx.Connect(t.Context(), server.URL())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond)
		defer cancel()
		var b pgx.Batch
		b.Queue(query)
		return postgres.SendWithGrace(ctx, conn, &b)
	}
	if err := send("select pg_sleep(30)"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a slow read ended with %v", err)
	}
	for range 100 { // on a busy machine, any read may be slow
		if send("select pg_sleep(0.02)") == nil {
			return
		}
	}
	t.Error("all short reads were interrupted")
}
