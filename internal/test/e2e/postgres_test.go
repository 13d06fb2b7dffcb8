//go:build system

package e2e

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestPostgresNode checks that a node on PostgreSQL keeps its data when both the node and the
// server restart.
func TestPostgresNode(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	cfg := quern.Config{Store: server.URL("schema=mine"), Shards: 8}
	for want := int64(1); want <= 3; want++ {
		node, err := quern.Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := node.Counter("a\x00b").Add(t.Context(), 1); got != want || err != nil {
			t.Errorf("add: %d, %v, want %d", got, err, want)
		}
		if status, err := node.Status(t.Context()); err != nil || status.GetStore() != "postgres" || !status.GetDurable() {
			t.Errorf("status: %v, %v", status, err)
		}
		if err := node.Close(t.Context()); err != nil {
			t.Error(err)
		}
		if err := errors.Join(server.Stop(), server.Start(t.Context())); err != nil {
			t.Fatal(err)
		}
	}
}

// TestRefusedStartLeavesNoSchema checks that a node does not create the schema if the node fails
// to start because a port is in use. Once the schema exists, the number of shards can no longer be
// changed.
func TestRefusedStartLeavesNoSchema(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	var lc net.ListenConfig
	busy, err := lc.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	cfg := quern.Config{Store: server.URL("schema=refused"), Shards: 8, Listen: busy.Addr().String()}
	if _, err := quern.Open(t.Context(), cfg); !errors.Is(err, syscall.EADDRINUSE) {
		t.Fatalf("open: %v", err)
	}
	cfg.Shards, cfg.Listen = 16, ""
	node, err := quern.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Close(t.Context()); err != nil {
		t.Error(err)
	}
}

// TestNodeThatLostItsStore gives a node's database lock to a second node. The first node must stop
// serving from its memory, and must be fenced once the first node can reach the store again.
func TestNodeThatLostItsStore(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	cfg := quern.Config{Store: server.URL(), Shards: 8}
	first, err := quern.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = first.Close(context.WithoutCancel(t.Context())) }()
	if _, err := first.Counter("k").Add(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	opened := make(chan *quern.Node, 1)
	go func() {
		second, err := quern.Open(t.Context(), cfg)
		if err != nil {
			t.Error(err)
		}
		opened <- second
	}()
	conn, err := pgx.Connect(t.Context(), server.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(t.Context())) }()
	psql := func(query string) string {
		t.Helper()
		var answer string
		if err := conn.QueryRow(t.Context(), query).Scan(&answer); err != nil {
			t.Fatal(err)
		}
		return answer
	}
	await(t, func() bool {
		return psql(`SELECT count(*)::text FROM pg_locks WHERE locktype = 'advisory' AND NOT granted`) == "1"
	})
	psql(`SELECT pg_terminate_backend(pid)::text FROM pg_locks WHERE locktype = 'advisory' AND granted AND mode = 'ExclusiveLock'`)
	second := <-opened
	if second == nil {
		t.FailNow()
	}
	if got, err := second.Counter("k").Add(t.Context(), 1); got != 2 || err != nil {
		t.Errorf("the second node: %d, %v", got, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if got, err := first.Counter("k").Get(ctx); err == nil {
		t.Errorf("the first node still answers: %d", got)
	}
	if err := second.Close(t.Context()); err != nil {
		t.Error(err)
	}
	// The first node has been waiting for the store since it lost the lock. While waiting, the
	// first node rejects its queued calls every 5 s, so one retry may be needed.
	got, err := first.Counter("k").Get(t.Context())
	if errors.Is(err, failure.StoreUnavailable) {
		got, err = first.Counter("k").Get(t.Context())
	}
	if !errors.Is(err, failure.NotOwner) {
		t.Errorf("the first node, when it can ask: %d, %v", got, err)
	}
}
