//go:build system

package e2e

import (
	"context"
	"errors"
	"math"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func openMemory(tb testing.TB) *quern.Node {
	tb.Helper()
	node, err := quern.Open(tb.Context(), quern.Config{Store: quern.StoreMemory})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := node.Close(context.Background()); err != nil {
			tb.Error(err)
		}
	})
	return node
}

// openEngine opens the engine behind a quern.Node, so that a test can submit operations as the
// server does.
func openEngine(t *testing.T) *node.Node {
	t.Helper()
	engine, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := engine.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return engine
}

// ended is a completer that sends the result to a channel.
type ended chan error

func (e ended) Completed(_ uint64, err error) { e <- err }

// addMany submits a bulk add as the server would.
func addMany(engine *node.Node, in invoke.Session, request *quernv1.CounterServiceAddManyRequest) (*quernv1.CounterServiceAddManyResponse, error) {
	reply := &quernv1.CounterServiceAddManyResponse{}
	done := make(ended, 1)
	engine.Submit(&handles.Operation{Method: invoke.CounterAddMany, Request: request, Reply: reply, Session: in}, time.Time{}, done)
	return reply, <-done
}

func openSession(t *testing.T, engine *node.Node, key string) invoke.Session {
	t.Helper()
	opened := make(chan invoke.Session, 1)
	engine.OpenSession(keyspace.Shard(key, engine.Shards()), func(id string, _ uint64, err error) {
		if err != nil {
			t.Error(err)
		}
		opened <- invoke.Session{ID: id, Number: 1}
	})
	return <-opened
}

// TestAddManyTouchesEachKeyByItself checks that each key of a bulk add succeeds or fails
// independently. The test uses keys in many shards, through both Invoke and Submit.
func TestAddManyTouchesEachKeyByItself(t *testing.T) {
	t.Parallel()
	engine := openEngine(t)
	if _, err := handles.NewCounter(engine, "full").Set(t.Context(), math.MaxInt64); err != nil {
		t.Fatal(err)
	}
	keys := []string{"full", "", "twice", "other", "twice", "\xff"}
	deltas := []int64{1, 1, 10, 100, 20, 1}
	check := func(how string, values []int64, failed map[int]failure.Reason, want ...int64) {
		t.Helper()
		for i, v := range values {
			if v != want[i] {
				t.Errorf("%s: key %d is %d, want %d", how, i, v, want[i])
			}
		}
		if len(values) != len(want) || len(failed) != 3 || failed[0] != failure.Overflow || failed[1] != failure.InvalidKey || failed[5] != failure.InvalidKey {
			t.Errorf("%s: %d values, failures %v", how, len(values), failed)
		}
	}
	values, err := handles.AddMany(t.Context(), engine, keys, deltas)
	many, _ := errors.AsType[*handles.ManyError](err)
	if many == nil {
		t.Fatal(err)
	}
	failed := make(map[int]failure.Reason)
	for _, f := range many.Failed {
		failed[f.Index] = f.Err.Reason
	}
	check("invoke", values, failed, 0, 0, 10, 100, 30, 0)

	reply, err := addMany(engine, invoke.Session{}, &quernv1.CounterServiceAddManyRequest{Keys: keys, Deltas: deltas})
	if err != nil {
		t.Fatal(err)
	}
	clear(failed)
	for _, f := range reply.GetFailures() {
		failed[int(f.GetIndex())], _ = failure.ParseReason(f.GetReason())
	}
	check("submit", reply.GetValues(), failed, 0, 0, 40, 200, 60, 0)

	for _, once := range []string{"", "id"} {
		reply, err = addMany(engine, invoke.Session{}, &quernv1.CounterServiceAddManyRequest{IdempotencyKey: once})
		if err != nil || len(reply.GetValues()) != 0 {
			t.Errorf("no keys: %v, %v", reply, err)
		}
		for n := range int64(2) {
			want := n + 1
			if once != "" {
				want = 3
			}
			reply, err = addMany(engine, invoke.Session{}, &quernv1.CounterServiceAddManyRequest{Keys: []string{"a", "b"}, IdempotencyKey: once})
			if err != nil || reply.GetValues()[0] != want || reply.GetValues()[1] != want {
				t.Errorf("id %q: %v, %v; want %d", once, reply, err, want)
			}
		}
	}
}

func TestAddManyCannotHaveANumber(t *testing.T) {
	t.Parallel()
	engine := openEngine(t)
	_, err := addMany(engine, openSession(t, engine, "{x}"), &quernv1.CounterServiceAddManyRequest{Keys: []string{"{x}a", "{x}b"}})
	if !errors.Is(err, failure.InvalidField) || !strings.Contains(err.Error(), "upgrade the client") {
		t.Errorf("got %v, want a request to upgrade the client", err)
	}
	if got, err := handles.NewCounter(engine, "{x}a").Get(t.Context()); got != 0 || err != nil {
		t.Errorf("%d, %v; want 0", got, err)
	}
}

// TestInvokeAllAnswersEach checks that every operation gets its own result, even if the context
// has been canceled.
func TestInvokeAllAnswersEach(t *testing.T) {
	t.Parallel()
	node := openMemory(t)
	ops := func() (all []*handles.Operation) {
		for i := range 100 {
			all = append(all, &handles.Operation{
				Method: invoke.CounterAdd, Key: "k" + strconv.Itoa(i%50),
				Request: &quernv1.CounterServiceAddRequest{}, Reply: &quernv1.CounterServiceAddResponse{},
			})
		}
		all[7].Key = ""
		return append(all, &handles.Operation{
			Method: invoke.CounterAddMany, Request: &quernv1.CounterServiceAddManyRequest{Keys: []string{"k1"}},
			Reply: &quernv1.CounterServiceAddManyResponse{},
		})
	}
	all := ops()
	node.InvokeAll(t.Context(), all)
	for i, op := range all {
		switch {
		case i == 7:
			if !errors.Is(op.Err, failure.InvalidKey) {
				t.Errorf("bad key: %v", op.Err)
			}
		case op.Err != nil || op.Origin.Node == "" || op.Origin.Epoch == 0:
			t.Errorf("operation %d: %v, %+v", i, op.Err, op.Origin)
		}
	}
	if got, err := node.Counter("k1").Get(t.Context()); got != 3 || err != nil {
		t.Errorf("%d, %v; want 3", got, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	all = ops()
	node.InvokeAll(ctx, all)
	for i, op := range all {
		if i != 7 && i != 100 && !errors.Is(op.Err, failure.Canceled) {
			t.Errorf("after the end, operation %d: %v", i, op.Err)
		}
	}
}

// TestAddManyUnderLoad checks the totals after concurrent bulk and single adds to the same keys.
func TestAddManyUnderLoad(t *testing.T) {
	t.Parallel()
	node := openMemory(t)
	const callers, rounds, keys = 8, 30, 500
	names := make([]string, keys)
	for i := range names {
		names[i] = "n" + strconv.Itoa(i)
	}
	var all sync.WaitGroup
	for caller := range callers {
		all.Go(func() {
			for range rounds {
				if caller == 0 {
					if _, err := node.Counter(names[0]).Add(t.Context(), 1); err != nil {
						t.Error(err)
					}
				}
				if _, err := handles.AddMany(t.Context(), node, names, nil); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	for i, name := range names {
		want := int64(callers * rounds)
		if i == 0 {
			want += rounds
		}
		if got, err := node.Counter(name).Get(t.Context()); got != want || err != nil {
			t.Errorf("%s: %d, %v; want %d", name, got, err, want)
		}
	}
}

func BenchmarkAddMany(b *testing.B) {
	const keys, each = 10_000, 1000
	node := openMemory(b)
	names := make([]string, keys)
	for i := range names {
		names[i] = "counter:" + strconv.Itoa(i)
	}
	for range 2 {
		if _, err := handles.AddMany(b.Context(), node, names, nil); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		from := i * each % keys
		if _, err := handles.AddMany(b.Context(), node, names[from:from+each], nil); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*each), "ns/add")
}

// TestBatchForgetsIdempotencyKeys checks that Reset clears a batch's idempotency keys, so that new
// operations are not mistaken for retries.
func TestBatchForgetsIdempotencyKeys(t *testing.T) {
	t.Parallel()
	n, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(t.Context())
	unary, err := client.DialWith(t.Context(), n.GRPCAddr(), client.Options{Unary: true})
	if err != nil {
		t.Fatal(err)
	}
	defer unary.Close()
	for name, to := range map[string]handles.Invoker{"node": openMemory(t), "stream": remote(t, 1), "unary": unary} {
		b := handles.NewBatch(to)
		for round := range int64(3) {
			add, set, put := b.CounterAdd("added", 1), b.CounterSet("set", round), b.MapPut("put", []byte{byte(round)})
			if round == 0 {
				add.IdempotencyKey("first")
				set.IdempotencyKey("first")
				put.IdempotencyKey("first")
			}
			err := b.Do(t.Context())
			if n, _ := add.Value(); n != round+1 || err != nil {
				t.Errorf("%s: add %d has made %d, %v", name, round+1, n, err)
			}
			b.Reset()
		}
	}
}
