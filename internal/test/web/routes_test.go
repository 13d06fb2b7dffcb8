package web

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

func TestARouteThatHasWrittenNeverSaysNotDone(t *testing.T) {
	t.Parallel()
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Shards: 1, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{boards()}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(t.Context())
	remote, err := client.Dial(t.Context(), node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer remote.Close()

	type step = func(context.Context, invoke.Batcher)
	adding := func(by int) step {
		return func(ctx context.Context, to invoke.Batcher) {
			_, _ = add.Call(grains.WithUser(ctx, "ann"), to, "a", click{by})
		}
	}
	batch := func(by int) step {
		return func(ctx context.Context, to invoke.Batcher) {
			b := handles.NewBatch(to)
			add.Batch(b, "a", click{by})
			add.Batch(b, "b", click{1000})
			_ = b.Do(ctx)
		}
	}
	txn := func(by int) step {
		return func(ctx context.Context, to invoke.Batcher) {
			txn := handles.NewTxn(to, "a")
			add.In(txn, "a", click{by})
			_ = txn.Commit(ctx)
		}
	}
	for name, c := range map[string]struct {
		first   step
		outcome string
	}{
		"a read":                {func(ctx context.Context, to invoke.Batcher) { _, _ = total.Call(ctx, to, "a", none{}) }, "not_done"},
		"a write":               {adding(1), "unknown"},
		"a refused write":       {adding(1000), "not_done"},
		"a batch":               {batch(1), "unknown"},
		"a refused batch":       {batch(1000), "not_done"},
		"a transaction":         {txn(1), "unknown"},
		"a refused transaction": {txn(1000), "not_done"},
	} {
		for _, to := range []invoke.Batcher{node, remote} {
			for _, problem := range []error{tooMany, failure.New(failure.Overloaded, "wait"), failure.New(failure.InvalidKey, "wrong")} {
				route := quern.JSON(func(_ http.ResponseWriter, r *http.Request, _ none) (none, error) {
					c.first(r.Context(), to)
					return none{}, problem
				})
				got := httptest.NewRecorder()
				route.ServeHTTP(got, protocol{"POST", "/", "application/json", "{}"}.request(t, ""))
				if body := got.Body.String(); strings.Count(body, `"outcome":"`+c.outcome) != strings.Count(body, `"outcome"`) || !strings.Contains(body, c.outcome) {
					t.Errorf("%s through %T, and then %v: got %s, want the outcome %s", name, to, problem, body, c.outcome)
				}
			}
		}
	}
}

func TestAProxyThatHidesTheHostIsExplained(t *testing.T) {
	t.Parallel()
	got := newSite(t).answer("/Board/Add?key=ann", `{"By":1}`, "User", "ann", "Cookie", "a=b", "Origin", "http://shop.example")
	for _, want := range []string{"403", "http://shop.example", "127.0.0.1", "proxy_set_header Host", "TrustOrigins"} {
		if !strings.Contains(got, want) {
			t.Errorf("the response lacks %q: %s", want, got)
		}
	}
}
