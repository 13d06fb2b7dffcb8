//go:build long

package txn_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestJointsOnPostgres kills the server during transfers. Each must be applied once, in both of its shards.
func TestJointsOnPostgres(t *testing.T) {
	const accountCount, each, kills, patience = 32, 1_000_000, 4, 2 * time.Minute
	seed, server := seeds.One(t), testservice.Postgres(t)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	r := &rig{Rig: testnode.New(t), t: t}
	r.Config = node.Config{Node: "test", Store: server.URL(), Shards: 16, Logger: slog.New(slog.DiscardHandler)}
	r.Env.Store = nil
	r.StopMayFail = true
	r.Deploy(accounts())
	key := func(i int) string { return fmt.Sprint("k", i) }
	for i := range accountCount {
		r.add(key(i), each)
	}

	var (
		moved          [accountCount]atomic.Int64
		done, failures atomic.Int64
		ended          atomic.Bool
		callers        sync.WaitGroup
	)
	defer callers.Wait()
	defer ended.Store(true)
	for caller := range uint64(16) {
		random := rand.New(rand.NewPCG(seed, caller))
		callers.Go(func() {
			for i := 0; !ended.Load() && ctx.Err() == nil; i++ {
				from, to := random.IntN(accountCount), random.IntN(accountCount)
				transfer := func() error {
					txn := handles.NewTxn(r, key(from)).IdempotencyKey(fmt.Sprint(caller, "-", i))
					add.In(txn, key(from), -1)
					add.In(txn, key(to), 1)
					return txn.Commit(ctx)
				}
				for transfer() != nil && ctx.Err() == nil {
					failures.Add(1)
					<-time.After(10 * time.Millisecond)
				}
				moved[from].Add(-1)
				moved[to].Add(1)
				done.Add(1)
			}
		})
	}
	progress := func() {
		due := done.Load() + 1000
		poll.Within(t, patience, "the transfers go on", func() bool { return done.Load() >= due })
	}
	for range kills {
		progress()
		if err := server.Kill(); err != nil {
			t.Fatal(err)
		}
		if err := server.Start(ctx); err != nil {
			t.Fatal(err)
		}
	}
	progress()
	ended.Store(true)
	callers.Wait()

	held := int64(r.metric("quern_shard_transactions_with_holds_total"))
	t.Logf("%d transfers, %d with holds, %d failed tries", done.Load(), held, failures.Load())
	if held > done.Load()/2 {
		t.Error("too few transfers have used joints")
	}
	r.Deploy(accounts())
	for i := range accountCount {
		r.want(balance, map[string]int{key(i): each + int(moved[i].Load())})
	}
}
