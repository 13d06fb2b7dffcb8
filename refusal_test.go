package quern_test

import (
	"context"
	"errors"
	"maps"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

func TestEveryClientGetsTheDelayOfARefusal(t *testing.T) {
	t.Parallel()
	type none = struct{}
	var runs atomic.Int64
	take := grains.Write[time.Duration, none]("Limit", "Take")
	node, c := openAndDial(t, grains.New("Limit", grains.OnWrite(take, func(_ *none, _ *grains.Turn, delay time.Duration) (none, error) {
		runs.Add(1)
		return none{}, errClosed.Refuse("later").After(delay).With("left", "0")
	})))
	unary, err := client.DialWith(t.Context(), node.GRPCAddr(), client.Options{Unary: true})
	if err != nil {
		t.Fatal(err)
	}
	defer unary.Close()
	ways := map[string]func(context.Context, handles.Invoker, time.Duration) error{
		"call": func(ctx context.Context, to handles.Invoker, d time.Duration) error {
			_, err := take.Call(ctx, to, "a", d)
			return err
		},
		"batch with a key": func(ctx context.Context, to handles.Invoker, d time.Duration) error {
			batch := handles.NewBatch(to)
			answer := take.IdempotencyKey("k").Batch(batch, "a", d)
			_ = batch.Do(ctx)
			_, err := answer.Value()
			return err
		},
		"transaction with a key": func(ctx context.Context, to handles.Invoker, d time.Duration) error {
			txn := handles.NewTxn(to, "a").IdempotencyKey("k")
			take.In(txn, "a", d)
			return txn.Commit(ctx)
		},
	}
	for name, to := range map[string]handles.Invoker{"node": node, "client": c, "unary client": unary} {
		for way, call := range ways {
			for _, delay := range []time.Duration{-time.Second, 1500 * time.Microsecond, 31 * 24 * time.Hour} {
				runs.Store(0)
				e, _ := errors.AsType[*failure.Error](call(t.Context(), to, delay))
				if !e.NotNow() || e.RetryAfter != max(delay, time.Millisecond) || e.Refusal() != errClosed || runs.Load() != 1 {
					t.Errorf("%s, %s, %v: got %#v after %d runs", name, way, delay, e, runs.Load())
				} else if !maps.Equal(e.Details(), map[string]string{"left": "0"}) {
					t.Errorf("%s, %s: the details are %v", name, way, e.Details())
				}
			}
		}
	}
}
