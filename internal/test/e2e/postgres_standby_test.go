//go:build system

package e2e

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestWriteWithoutStandby cancels every wait for a synchronous standby that is down. The write is then in the
// database, but neither a retry nor a question about its outcome may report it until the wait is lifted.
func TestWriteWithoutStandby(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	// The standby is named from the start, and the role's commits wait for it once the node is open.
	server := testservice.Postgres(t, "synchronous_standby_names=nobody", "synchronous_commit=local")
	node, err := quern.Open(ctx, quern.Config{Store: server.URL(), Shards: 8})
	check(err)
	defer func() { _ = node.Close(context.WithoutCancel(ctx)) }()
	_, err = node.Counter("paid").Get(ctx) // waits until the shard is loaded
	check(err)
	operator, err := pgx.Connect(ctx, server.URL())
	check(err)
	defer operator.Close(context.WithoutCancel(ctx))
	run := func(statement string) {
		t.Helper()
		_, err := operator.Exec(ctx, statement)
		check(err)
	}
	cancelWaitsDuring := func(calls ...func()) {
		t.Helper()
		var running sync.WaitGroup
		defer running.Wait()
		done := make(chan struct{}, len(calls))
		for _, call := range calls {
			running.Go(func() {
				call()
				done <- struct{}{}
			})
		}
		poll.Within(t, 2*time.Minute, "the calls have returned", func() bool {
			run(`SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'`)
			return len(done) == len(calls)
		})
	}

	run(`ALTER ROLE quern SET synchronous_commit = on`)
	poll.Within(t, 2*time.Minute, "the node has noticed the setting", func() bool {
		var noticed bool
		check(operator.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')`).Scan(&noticed))
		return noticed
	})
	payment := node.Counter("paid").IdempotencyKey("once")
	cancelWaitsDuring(func() {
		if _, err := payment.Add(ctx, 1); !errors.Is(err, failure.OutcomeUnknown) {
			t.Errorf("the first attempt: %v", err)
		}
	})
	cancelWaitsDuring(func() {
		if n, err := payment.Add(ctx, 1); !errors.Is(err, failure.StoreUnavailable) {
			t.Errorf("the retry: %d, %v", n, err)
		}
	}, func() {
		if outcome, err := handles.Outcome(ctx, node, handles.KindCounter, "paid", "once"); !errors.Is(err, failure.StoreUnavailable) {
			t.Errorf("the outcome: %+v, %v", outcome, err)
		}
	})

	run(`ALTER ROLE quern RESET synchronous_commit`)
	var total int64
	poll.Within(t, 2*time.Minute, "the retry succeeds", func() bool {
		cancelWaitsDuring(func() { total, err = payment.Add(ctx, 1) })
		return err == nil
	})
	if total != 1 {
		t.Errorf("the counter is %d", total)
	}
}
