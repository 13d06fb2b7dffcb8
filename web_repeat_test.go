package quern_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

const errClosed = failure.Refusal("CLOSED")

var (
	tillAdd  = grains.Write[int64, int64]("Till", "Add")
	tillMove = grains.Write[string, int64]("Till", "Move")
)

// tills returns a kind whose method Move adds 1 to each grain of a list such as "a,b", or passes the list on, as in "other>a,b".
// The grain "closed" refuses.
func tills() *grains.Kind {
	type till struct{ Cents int64 }
	return grains.New("Till",
		grains.OnWrite(tillAdd, func(s *till, t *grains.Turn, cents int64) (int64, error) {
			if t.Key() == "closed" {
				return 0, errClosed
			}
			s.Cents += cents
			return s.Cents, nil
		}),
		grains.OnWrite(tillMove, func(_ *till, t *grains.SlowTurn, path string) (n int64, err error) {
			if next, rest, nested := strings.Cut(path, ">"); nested {
				return tillMove.Call(t, t, next, rest)
			}
			for key := range strings.SplitSeq(path, ",") {
				if n, err = tillAdd.Call(t, t, key, 1); err != nil {
					break
				}
			}
			return n, err
		}))
}

// postTo serves one request of a user with a route that runs f, and returns the body of the response.
func postTo(t *testing.T, path, user, key string, f func(context.Context) error) string {
	t.Helper()
	route := quern.JSON(func(_ http.ResponseWriter, r *http.Request, _ struct{}) (string, error) { return "ok", f(r.Context()) })
	r, got := httptest.NewRequestWithContext(grains.WithUser(t.Context(), user), http.MethodPost, path, nil), httptest.NewRecorder()
	r.Header.Set("Content-Type", "application/json")
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}
	route.ServeHTTP(got, r)
	return got.Body.String()
}

func TestRepeatedRoute(t *testing.T) {
	t.Parallel()
	node, c := openAndDial(t, tills())
	for name, to := range map[string]handles.Invoker{"node": node, "client": c} {
		counter := handles.NewCounter(to, name)
		add := func(ctx context.Context) error { // adds 8 to the counter, and 2 to the till
			_, first := counter.Add(ctx, 1)
			_, second := counter.Add(ctx, 1)
			_, third := tillAdd.Call(ctx, to, name, 1)
			_, bulk := handles.AddMany(ctx, to, []string{name, name}, nil)
			batch, txn := handles.NewBatch(to), handles.NewTxn(to, name)
			batch.CounterAdd(name, 1)
			batch.CounterAdd(name, 2)
			txn.CounterAdd(name, 1)
			tillAdd.In(txn, name, 1)
			return errors.Join(first, second, third, bulk, batch.Do(ctx), txn.Commit(ctx))
		}
		for _, step := range []struct {
			path, user, key string
			applied         int64
		}{
			{"/a", "ann", "k", 1},
			{"/a", "ann", "k", 1},
			{"/a", "bob", "k", 2},
			{"/b", "ann", "k", 3},
			{"/a", "ann", "l", 4},
			{"/a", "ann", "", 5},
			{"/a", "ann", "", 6},
		} {
			body := postTo(t, step.path, step.user, step.key, add)
			count, _ := counter.Get(t.Context())
			cents, _ := tillAdd.Call(t.Context(), to, name, 0)
			if body != `"ok"` || count != 8*step.applied || cents != 2*step.applied {
				t.Fatalf("through the %s, after %v: got %s, a counter of %d, and %d cents", name, step, body, count, cents)
			}
		}
	}
}

func TestRepeatedRouteThatDiffers(t *testing.T) {
	t.Parallel()
	node, _ := openAndDial(t)
	add := func(to handles.Counter, delta int64) string {
		return postTo(t, "/", "ann", "k", func(ctx context.Context) error {
			_, err := to.Add(ctx, delta)
			return err
		})
	}
	hits := node.Counter("hits")
	add(hits, 1)
	if got := add(hits, 2); !strings.Contains(got, `"reason":"ID_REUSED","outcome":"unknown"`) || !strings.Contains(got, "their own keys") {
		t.Errorf("another write under the same key: got %s", got)
	}
	add(hits.IdempotencyKey("own"), 10)
	if n, err := hits.IdempotencyKey("own").Add(t.Context(), 10); n != 11 || err != nil {
		t.Errorf("after a write with its own key: got %d, %v", n, err)
	}
}

// TestOneKeyDoesNotPayForAnotherRequest sends one key with several requests, which all make the same payment.
func TestOneKeyDoesNotPayForAnotherRequest(t *testing.T) {
	t.Parallel()
	node, c := openAndDial(t, tills())
	for name, to := range map[string]handles.Invoker{"node": node, "client": c} {
		for how, pay := range map[string]func(context.Context) error{
			"counter": func(ctx context.Context) error { _, err := handles.NewCounter(to, name).Add(ctx, -1); return err },
			"grain":   func(ctx context.Context) error { _, err := tillAdd.Call(ctx, to, name, -1); return err },
			"transaction": func(ctx context.Context) error {
				txn := handles.NewTxn(to, name)
				tillAdd.In(txn, name, -1)
				return txn.Commit(ctx)
			},
		} {
			route := quern.JSON(func(_ http.ResponseWriter, r *http.Request, _ map[string]int) (string, error) {
				return "ok", pay(r.Context())
			})
			for _, step := range []struct{ path, body, want string }{
				{"/", `{"tea":1,"milk":2}`, `"ok"`},
				{"/", `{"milk":2.0, "tea":1}`, `"ok"`},
				{"/", `{"coffee":1}`, "ID_REUSED"},
				{"/?gift=1", `{"tea":1,"milk":2}`, "ID_REUSED"},
			} {
				r, got := httptest.NewRequestWithContext(t.Context(), http.MethodPost, step.path, strings.NewReader(step.body)), httptest.NewRecorder()
				r.Header = http.Header{"Content-Type": {"application/json"}, "Idempotency-Key": {how}}
				route.ServeHTTP(got, r)
				if !strings.Contains(got.Body.String(), step.want) {
					t.Errorf("a %s through the %s, %v: got %s", how, name, step, got.Body)
				}
			}
		}
	}
}

// TestRouteThatRetriesAWrite checks that the key of a write does not depend on how many of its tries have failed.
func TestRouteThatRetriesAWrite(t *testing.T) {
	t.Parallel()
	node, _ := openAndDial(t)
	hits := node.Counter("hits")
	for _, failures := range []int{2, 0, 1} {
		postTo(t, "/", "ann", "k", func(ctx context.Context) error {
			ended, cancel := context.WithCancel(ctx)
			cancel()
			for range failures {
				if _, err := hits.Add(ended, 1); err == nil {
					t.Error("a canceled write has succeeded")
				}
			}
			_, err := hits.Add(ctx, 1)
			return err
		})
	}
	if n, err := hits.Get(t.Context()); n != 1 || err != nil {
		t.Errorf("the counter is %d, %v", n, err)
	}
}

func TestRefusalAfterAWriteHasAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	node, c := openAndDial(t, tills())
	site := node.Web(tillMove.Allow(grains.Anyone))
	for path, want := range map[string]failure.Outcome{"closed": failure.NotDone, "a,closed": failure.Unknown, "inner>b,closed": failure.Unknown} {
		for _, to := range []handles.Invoker{node, c} { // the second call gets the stored refusal
			if _, err := tillMove.IdempotencyKey(path).Call(t.Context(), to, "outer", path); !errors.Is(err, errClosed) || failure.OutcomeOf(err) != want {
				t.Errorf("%s through a %T: got %v, with the outcome %v", path, to, err, failure.OutcomeOf(err))
			}
		}
		r, got := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/Till/Move?key=outer", strings.NewReader(`"`+path+`"`)), httptest.NewRecorder()
		r.Header = http.Header{"Content-Type": {"application/json"}, "Idempotency-Key": {path}}
		site.ServeHTTP(got, r)
		if !strings.Contains(got.Body.String(), `"refusal":"CLOSED","outcome":"`+want.String()+`","retry":false`) {
			t.Errorf("%s over HTTP: got %s", path, got.Body)
		}
	}
	if cents, err := tillAdd.Call(t.Context(), node, "a", 0); cents != 1 || err != nil {
		t.Errorf("the first grain has %d cents, %v", cents, err)
	}
}
