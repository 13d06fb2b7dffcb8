package quern_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// openAndDial opens a node on the memory store, and connects a client to it.
func openAndDial(t *testing.T, kinds ...*grains.Kind) (*quern.Node, *client.Client) {
	t.Helper()
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Shards: 1, Kinds: kinds})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.WithoutCancel(t.Context())) })
	c, err := client.Dial(t.Context(), node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return node, c
}

// TestKeyedCallsInBatches checks that a call with an idempotency key has the same ID and result
// whether it arrives in a client's batch or is made in the node's process. The test also checks
// that if a handler exits its goroutine, no other call loses its result.
func TestKeyedCallsInBatches(t *testing.T) {
	t.Parallel()
	type tally struct{ N int }
	count, ids := grains.Write[string, int]("Tally", "Count"), make(chan string, 2)
	node, c := openAndDial(t, grains.New("Tally", grains.OnWrite(count, func(s *tally, t *grains.Turn, how string) (int, error) {
		s.N++
		if how == "" {
			return s.N, nil
		}
		ids <- t.ID()
		if how == "exit" {
			runtime.Goexit()
		}
		return 0, errors.New("failed")
	})))
	const calls = 200 // all but the first few run in batches
	for n, to := range []handles.Invoker{c, node} {
		how := []string{"exit", "fail"}[n] // in the node's process, an exit would end this goroutine
		for i := 1; i <= calls; i++ {
			if got, err := count.IdempotencyKey(strconv.Itoa(i)).Call(t.Context(), to, "k", ""); got != i || err != nil {
				t.Fatalf("%T, call %d: got %d, %v", to, i, got, err)
			}
		}
		if _, err := count.IdempotencyKey("exit").Call(t.Context(), to, "k", how); !errors.Is(err, failure.HandlerFailed) {
			t.Fatalf("%T: got %v, want HANDLER_FAILED", to, err)
		}
	}
	if batched, single := <-ids, <-ids; batched != single {
		t.Errorf("the ID is %q in a batch and %q otherwise", batched, single)
	}
	if got, err := count.Call(t.Context(), c, "k", ""); got != calls+1 || err != nil {
		t.Errorf("got %d, %v; want %d", got, err, calls+1)
	}
}

// TestLockCallsWithIdempotencyKeys checks that a repeated ForceRelease does not release a lock
// that has been acquired again since. It also checks that a lease does not inherit the idempotency
// key of its lock handle.
func TestLockCallsWithIdempotencyKeys(t *testing.T) {
	t.Parallel()
	_, c := openAndDial(t)
	lock := c.Lock("k").IdempotencyKey("id")
	var lease *handles.Lease
	for range 2 {
		var err error
		if lease, err = lock.Try(t.Context(), handles.LockOptions{TTL: time.Hour}); err != nil {
			t.Fatal(err)
		}
		defer func(l *handles.Lease) { _ = l.Release(t.Context()) }(lease)
		if n, err := lock.ForceRelease(t.Context(), "test"); n != 1 || err != nil {
			t.Fatalf("got %d, %v; want 1", n, err)
		}
	}
	if err := lease.Release(t.Context()); err != nil {
		t.Errorf("the second hold has ended: %v", err)
	}
}
