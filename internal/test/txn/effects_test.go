package txn_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// These tests check that a step has the effects that the same call has alone, also those that no state shows.

// tell sends a message with the method told to its own grain.
var tell, told = grains.Write[none, none]("Account", "Tell"), grains.Write[none, none]("Account", "Told")

var onTell = grains.OnWrite(tell, func(_ *account, t *grains.Turn, _ none) (none, error) {
	told.Send(t, t.Key(), none{})
	return none{}, nil
})

// TestMessagesOfStepsInheritExtendedMetadata commits from a slow handler, which may add more metadata than a
// client may.
func TestMessagesOfStepsInheritExtendedMetadata(t *testing.T) {
	t.Parallel()
	commit := grains.Write[none, none]("Account", "Commit")
	withHolds(t, func(t *testing.T, r *rig) {
		if _, err := commit.Call(withEntries(t.Context(), grains.MaxMetaEntries), r, cat, none{}); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(time.Second)
		r.want(notes, map[string]int{amy: 1, bob: 1})
	}, accounts(onTell,
		grains.OnWrite(commit, func(_ *account, t *grains.SlowTurn, _ none) (none, error) {
			txn := handles.NewTxn(t, ann)
			tell.In(txn, amy, none{})
			tell.In(txn, bob, none{})
			return none{}, txn.Commit(grains.WithMeta(t, "added", "x"))
		}),
		grains.OnWrite(told, func(a *account, t *grains.Turn, _ none) (none, error) {
			if t.Meta("entry-1") != "" && t.Meta("added") != "" {
				a.Notes++
			}
			return none{}, nil
		})))
}

// withEntries adds n entries of metadata to a context.
func withEntries(ctx context.Context, n int) context.Context {
	if n == 0 {
		return ctx
	}
	return grains.WithMeta(withEntries(ctx, n-1), fmt.Sprint("entry-", n), "x")
}

func TestMessagesOfStepsContinueTheSpansOfTheirHandlers(t *testing.T) {
	t.Parallel()
	kind := accounts(onTell, grains.OnWrite(told, func(*account, *grains.Turn, none) (none, error) { return none{}, nil }))
	for _, key := range []string{amy, bob} {
		withHolds(t, func(t *testing.T, r *rig) {
			spans := tracetest.NewSpanRecorder()
			provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans))
			r.Config.TracerProvider = provider
			r.deploy(kind)
			write(r, tell, key, none{}) // loads the inbox, so that the step runs only once

			ctx, span := provider.Tracer("test").Start(t.Context(), "test")
			txn := handles.NewTxn(r, ann)
			tell.In(txn, key, none{})
			if err := txn.Commit(ctx); err != nil {
				t.Fatal(err)
			}
			span.End()
			bubble.Pass(time.Second)

			byName := make(map[string]sdktrace.ReadOnlySpan)
			for _, ended := range spans.Ended() {
				if ended.SpanContext().TraceID() == span.SpanContext().TraceID() {
					byName[ended.Name()] = ended
				}
			}
			sender, receiver := byName["handle Account/Tell"], byName["handle Account/Told"]
			if sender == nil || receiver == nil {
				t.Fatalf("%s: the trace has only %v", key, byName)
			}
			if receiver.Parent().SpanID() != sender.SpanContext().SpanID() {
				t.Errorf("%s: the span of the message is not a child of the span of its sender", key)
			}
		}, kind)
	}
}

// TestStepsKeepLocalValuesOpen only reads, so that no step has effects to adopt.
func TestStepsKeepLocalValuesOpen(t *testing.T) {
	t.Parallel()
	var closed atomic.Int32
	open := func(context.Context, string) (int, error) { return 0, nil }
	line := grains.NewLocal(open, func(int) { closed.Add(1) }).IdleFor(10 * time.Second)
	dial := grains.Write[none, int]("Account", "Dial")
	withHolds(t, func(t *testing.T, r *rig) {
		write(r, dial, amy, none{})
		for range 10 {
			bubble.Pass(3 * time.Second)
			txn := handles.NewTxn(r, ann)
			balance.In(txn, amy, none{})
			r.commit(txn)
		}
		if closed.Load() != 0 {
			t.Error("the value was closed while its grain had calls")
		}
		bubble.Pass(time.Minute)
		if closed.Load() != 1 {
			t.Error("the value of the idle grain is still open")
		}
	}, accounts(grains.OnWrite(dial, func(_ *account, t *grains.SlowTurn, _ none) (int, error) { return line.Of(t) })))
}
