package routing_test

import (
	"context"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestBatch checks that the commands of a batch are applied exactly once. Their replies must be
// the same wherever their shard is served, even if the shard moves in the meantime. Two commands
// for one key run in order if the shard does not move. If the shard moves, the order of the
// commands is undefined, because each command is retried separately.
func TestBatch(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		owner string                           // the shard's final owner
		begin func(w *testCluster, a, b *node) // runs before the commands are sent; may be nil
		after func(w *testCluster, a, b *node) // runs after the commands have been sent
	}{
		"served here":   {owner: "a"},
		"another's":     {owner: "b", begin: func(w *testCluster, _, _ *node) { w.give("b", 0) }},
		"it moves":      {"c", func(_ *testCluster, a, _ *node) { a.local.denied.Store(1) }, func(w *testCluster, _, _ *node) { w.give("c", 0) }},
		"nobody's":      {"b", func(w *testCluster, _, _ *node) { w.give("", 0) }, func(w *testCluster, _, _ *node) { w.give("b", 0) }},
		"it comes back": {"a", func(w *testCluster, _, _ *node) { w.give("", 0) }, func(w *testCluster, _, _ *node) { w.give("a", 0) }},
		"its owner is lost": {"c", func(w *testCluster, _, b *node) {
			w.give("b", 0)
			hang := make(chan hung, 8)
			b.local.hang.Store(&hang)
		}, func(w *testCluster, a, b *node) {
			hang := *b.local.hang.Load()
			lost := []hung{<-hang, <-hang, <-hang}
			w.mu.Lock()
			_ = w.apply(lost[0].op) // applied, but the reply is lost
			w.mu.Unlock()
			b.local.hang.Store(nil)
			w.give("c", 0)
			a.breakStreams()
			for _, l := range lost {
				l.done.Completed(1, failure.New(failure.OutcomeUnknown, "nobody hears it")) // lets b stop
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, a, b, _ := three(t)
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			c := a.dial(t, client.Options{OneNode: true})
			keys := []string{keyOf(0, 1), keyOf(0, 2), keyOf(0, 1)}
			ops := make([]*handles.Operation, len(keys))
			add := func() {
				for i, key := range keys {
					ops[i] = addOf(key)
				}
				c.InvokeAll(ctx, ops)
			}
			add()
			if test.begin != nil {
				test.begin(w, a, b)
			}
			over := make(chan struct{})
			go func() {
				add()
				close(over)
			}()
			if test.after != nil {
				until(t, func() bool { return a.Queued() > 0 || b.local.hang.Load() != nil })
				test.after(w, a, b)
			}
			<-over
			var got [3]int64
			for i, o := range ops {
				got[i] = o.Reply.(*quernv1.CounterServiceAddResponse).GetValue()
				if o.Err != nil || o.Origin.Node != test.owner {
					t.Errorf("%d: by %s, %v", i, o.Origin.Node, o.Err)
				}
			}
			if stays := test.begin == nil; got != [3]int64{3, 2, 4} && (stays || got != [3]int64{4, 2, 3}) {
				t.Errorf("the answers are %d", got)
			}
			if w.value(keys[0]) != 4 || w.value(keys[1]) != 2 {
				t.Errorf("the values are %d and %d", w.value(keys[0]), w.value(keys[1]))
			}
		})
	}
}

// invoking adapts a function to handles.Invoker.
type invoking func(context.Context, *handles.Operation) error

// TestSomeKeysOfABulkAddMove covers a bulk add over several shards of one node. The keys of a
// moving shard are queued for a retry, and the other keys are applied once.
func TestSomeKeysOfABulkAddMove(t *testing.T) {
	t.Parallel()
	submitted := func(n *node) invoking {
		return func(_ context.Context, o *handles.Operation) error {
			done := make(ending, 1)
			n.Submit(o, time.Time{}, done)
			return <-done
		}
	}
	for name, way := range map[string]func(*node) invoking{
		"unary":     func(n *node) invoking { return n.dial(t, client.Options{Unary: true}).Invoke },
		"itself":    func(n *node) invoking { return n.Invoke },
		"submitted": submitted,
	} {
		for _, once := range []string{"", "id"} {
			t.Run(name+once, func(t *testing.T) {
				t.Parallel()
				w, a, _, _ := three(t)
				ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
				defer cancel()
				send := way(a)
				keys := []string{keyOf(0, 1), keyOf(3, 1), keyOf(0, 2), keyOf(3, 2)}
				a.local.denied.Store(3 + 1)
				out := &quernv1.CounterServiceAddManyResponse{}
				done := make(ending, 1)
				go func() {
					done <- send(ctx, &handles.Operation{
						Method: invoke.CounterAddMany, IdempotencyKey: once, Reply: out,
						Request: &quernv1.CounterServiceAddManyRequest{Keys: keys, Deltas: []int64{1, 2, 3, 4}, IdempotencyKey: once},
					})
				}()
				until(t, func() bool { return a.Queued() > 0 })
				w.give("c", 3)
				if err := <-done; err != nil || len(out.GetFailures()) > 0 || len(out.GetValues()) != len(keys) {
					t.Fatalf("%v, %v", out, err)
				}
				for i, key := range keys {
					if want := int64(i) + 1; w.value(key) != want || out.GetValues()[i] != want {
						t.Errorf("%s is %d, the answer was %d, not %d", key, w.value(key), out.GetValues()[i], want)
					}
				}
			})
		}
	}
}

// TestRepeatedBulkUnderAKey checks that if the first attempt was applied and its reply was lost, a
// rejected retry is not reported as "not done".
func TestRepeatedBulkUnderAKey(t *testing.T) {
	t.Parallel()
	w, a, b, _ := three(t)
	hang := make(chan hung, 2)
	b.local.hang.Store(&hang)
	keys := []string{keyOf(1, 1), keyOf(1, 2)}
	out, ended := &quernv1.CounterServiceAddManyResponse{}, make(ending, 1)
	a.Submit(&handles.Operation{
		Method: invoke.CounterAddMany, IdempotencyKey: "i", Reply: out,
		Request: &quernv1.CounterServiceAddManyRequest{Keys: keys, IdempotencyKey: "i"},
	}, time.Time{}, ended)
	lost := []hung{<-hang, <-hang}
	w.mu.Lock()
	for _, l := range lost {
		_ = w.apply(l.op) // applied and durable
	}
	w.mu.Unlock()
	b.local.moving.Store(true) // rejects the retry
	b.local.hang.Store(nil)
	a.breakStreams()
	err := <-ended
	for _, l := range lost {
		l.done.Completed(1, nil) // the reply is lost
	}
	if err != nil || len(out.GetFailures()) != len(keys) {
		t.Fatalf("%v and %v", err, out)
	}
	for _, f := range out.GetFailures() {
		if !f.GetUnknown() {
			t.Errorf("%s was done, and is told as not done: %s", keys[f.GetIndex()], f.GetReason())
		}
	}
}
