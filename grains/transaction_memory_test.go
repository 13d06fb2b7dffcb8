package grains_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/transaction"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/keyspace"
)

// shardRouter invokes a runtime that has the given number of shards.
type shardRouter struct {
	rt     *actors.Runtime
	shards uint32
}

func (r shardRouter) Invoke(ctx context.Context, op *handles.Operation) error {
	_, err := r.rt.Invoke(ctx, keyspace.Shard(op.Key, r.shards), &actors.Operation{
		Kind: op.Kind(), Key: op.Key, Method: op.Method.Procedure, Command: op.Request, Reply: op.Reply,
	})
	return err
}

// TestHugeTransactionEndsEarly checks that the effects of a transaction are refused before all of them are in memory.
func TestHugeTransactionEndsEarly(t *testing.T) {
	t.Parallel()
	const steps, shards = 128, 4
	flood := grains.Write[int, int]("Flood", "Flood")
	drop := grains.Write[string, int]("Flood", "Drop")
	text := strings.Repeat("x", 50<<10)
	for name, row := range map[string]struct {
		key   func(i int) string
		holds bool
		want  failure.Reason
	}{
		"one grain":   {func(int) string { return "{home}" }, false, failure.Limit},
		"one shard":   {func(i int) string { return fmt.Sprint("{home}", i) }, false, failure.Limit},
		"many shards": {func(i int) string { return fmt.Sprint("k", i) }, false, failure.Limit},
		"holds":       {func(i int) string { return fmt.Sprint("k", i) }, true, failure.Overloaded},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			var last atomic.Int64 // the highest step that has run
			store := faultstore.Durable(shards)
			store.OfferJoints(!row.holds)
			cfg := actors.Config{Store: store, MemoryBudget: 16 << 20, HoldsAll: row.holds, Kinds: []actors.Kind{transaction.Kind{}}}
			r := newRigWith(t, cfg, grains.New("Flood",
				grains.OnWrite(drop, func(*int, *grains.Turn, string) (int, error) { return 0, nil }),
				grains.OnWrite(flood, func(_ *int, t *grains.Turn, step int) (int, error) {
					last.Store(max(last.Load(), int64(step)))
					for range 16 {
						drop.Send(t, t.Key(), text, grains.After(time.Hour))
					}
					return 0, nil
				})))
			if err := r.rt.Activate(t.Context(), []actors.Claim{{Shard: 1, Epoch: 1}, {Shard: 2, Epoch: 1}, {Shard: 3, Epoch: 1}}); err != nil {
				t.Fatal(err)
			}
			commit := func(n int) error {
				txn := handles.NewTxn(shardRouter{r.rt, shards}, "{home}")
				for i := range n {
					flood.In(txn, row.key(i), i)
				}
				return txn.Commit(t.Context())
			}
			if err := commit(1); err != nil {
				t.Fatal(err)
			}
			if err := commit(steps); !errors.Is(err, row.want) || last.Load() > steps/4 {
				t.Errorf("got %v after step %d, want %v after a few steps", err, last.Load(), row.want)
			}
			bubble.Pass(time.Second)
			if err := commit(3); err != nil {
				t.Errorf("a smaller transaction has failed afterwards: %v", err)
			}
		})
	}
}
