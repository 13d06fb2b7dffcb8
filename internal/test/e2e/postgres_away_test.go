//go:build system

package e2e

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage/postgres"
)

// calls returns one call of each type on a key.
func calls(node *quern.Node, key string) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"add": func(ctx context.Context) error { _, err := node.Counter(key).Add(ctx, 1); return err },
		"get": func(ctx context.Context) error { _, err := node.Counter(key).Get(ctx); return err },
		"put": func(ctx context.Context) error {
			_, err := node.Map(key).Put(ctx, nil, handles.PutOptions{})
			return err
		},
		"try":  func(ctx context.Context) error { _, err := node.Lock(key).Try(ctx, quern.LockOptions{}); return err },
		"info": func(ctx context.Context) error { _, err := node.Lock(key).Get(ctx); return err },
		"wait": func(ctx context.Context) error {
			_, err := node.Lock(key).Grant(ctx, quern.LockOptions{Wait: time.Minute})
			return err
		},
		"add many": func(ctx context.Context) error {
			_, err := handles.AddMany(ctx, node, []string{key}, nil)
			if many, ok := errors.AsType[*handles.ManyError](err); ok {
				return many.Failed[0].Err
			}
			return err
		},
		"transaction": func(ctx context.Context) error {
			txn := node.Txn(key)
			txn.CounterAdd(key, 1)
			return txn.Commit(ctx)
		},
		"watch": func(ctx context.Context) error {
			for _, err := range node.Counter(key).Watch(ctx) {
				return err
			}
			return nil
		},
	}
}

// TestPostgresIsAway stops or freezes a single node's database server. The node must fail every
// call with STORE_UNAVAILABLE, show the outage in its metrics, and serve again when the server
// returns.
func TestPostgresIsAway(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*testing.T, *pgproc.Server) (back func()){
		"stopped": func(t *testing.T, server *pgproc.Server) func() {
			t.Helper()
			if err := server.Stop(); err != nil {
				t.Fatal(err)
			}
			return func() {
				if err := server.Start(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		},
		"silent": func(_ *testing.T, server *pgproc.Server) func() { return server.Pause() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server, set := testservice.Postgres(t), metrics.NewSet()
			cfg := quern.Config{Store: server.URL(), Shards: 8, Metrics: set}
			node, err := quern.Open(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = node.Close(context.WithoutCancel(t.Context())) }()
			if _, err := node.Counter("known").Add(t.Context(), 1); err != nil {
				t.Fatal(err)
			}
			if _, err := node.Lock("known").Grant(t.Context(), quern.LockOptions{TTL: time.Hour}); err != nil {
				t.Fatal(err)
			}
			back := leave(t, server)
			// This write is in flight when the node detects the outage, so the write may have been
			// applied.
			if _, err := node.Counter("known").Add(t.Context(), 1); err == nil {
				t.Error("added without a store")
			}
			var all sync.WaitGroup
			for _, key := range []string{"known", "new"} {
				for kind, call := range calls(node, key) {
					all.Go(func() {
						ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second)
						defer cancel()
						if err := call(ctx); !errors.Is(err, failure.StoreUnavailable) || failure.OutcomeOf(err) != failure.NotDone {
							t.Errorf("%s of the key %q: %v", kind, key, err)
						}
					})
				}
			}
			all.Wait()
			if open := metric(t, set, "quern_store_open"); open != 0 {
				t.Errorf("quern_store_open is %d", open)
			}
			cfg.Metrics = nil
			if _, err := quern.Open(t.Context(), cfg); !errors.Is(err, postgres.ErrUnavailable) {
				t.Errorf("a node that starts meanwhile: %v", err)
			}
			back()
			for {
				got, err := node.Counter("known").Get(t.Context())
				if errors.Is(err, failure.StoreUnavailable) {
					continue
				}
				if got != 1 && got != 2 || err != nil {
					t.Errorf("when the server is back: %d, %v", got, err)
				}
				return
			}
		})
	}
}
