//go:build system || long

package postgres_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/storagetest"
)

// This counter numbers the schemas of a run.
var schemas atomic.Int64

// schema returns a URL parameter that selects a new schema.
func schema() string { return fmt.Sprintf("schema=test_%d", schemas.Add(1)) }

// open opens a store, which the caller must close. It retries, because on a busy machine
// the server may not respond within the store's timeout.
func open(tb testing.TB, o postgres.Options) *postgres.Store {
	tb.Helper()
	if o.Shards == 0 {
		o.Shards = storagetest.Shards
	}
	s, err := postgres.Open(tb.Context(), o)
	for range 20 {
		if !errors.Is(err, postgres.ErrUnavailable) {
			break
		}
		s, err = postgres.Open(tb.Context(), o)
	}
	if err != nil {
		tb.Fatalf("open: %v", err)
	}
	return s
}

func target(server *pgproc.Server, seed uint64) storagetest.Target {
	return storagetest.Target{
		Name: "postgres", Durable: true, Seed: seed, Steps: 600,
		New: func(tb testing.TB) func(testing.TB) storage.Store {
			tb.Helper()
			url := server.URL(schema(), "pool_max_conns=8") // enough for two snapshots
			return func(tb testing.TB) storage.Store {
				tb.Helper()
				return open(tb, postgres.Options{URL: url})
			}
		},
	}
}

func TestConformance(t *testing.T) {
	t.Parallel()
	storagetest.Run(t, target(testservice.Postgres(t, "max_connections=200"), seeds.One(t)))
}
