//go:build system

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// coins is the state, the request and the reply of the protobuf kind Jar.
type coins = wrapperspb.Int64Value

var (
	fillJar  = grains.Write[*coins, *coins]("Jar", "Fill")
	countJar = grains.Read[*coins, *coins]("Jar", "Count")
	// pourLater makes a task move a coin to the given jar.
	pourLater = grains.Write[*wrapperspb.StringValue, *coins]("Jar", "PourLater")
	pourTask  = grains.NewTask[*wrapperspb.StringValue, *coins]("Jar", "Pour")
)

func pour(ctx context.Context, by handles.Invoker, id, from, to string) error {
	txn := handles.NewTxn(by, to).IdempotencyKey(id)
	fillJar.In(txn, from, wrapperspb.Int64(-1))
	fillJar.In(txn, to, wrapperspb.Int64(1))
	return txn.Commit(ctx)
}

// jars declares the kind Jar, which reports the outcome of each task.
func jars(poured chan<- error) *grains.Kind {
	return grains.New("Jar",
		grains.OnWrite(fillJar, func(c *coins, _ *grains.Turn, in *coins) (*coins, error) {
			c.Value += in.GetValue()
			return wrapperspb.Int64(c.GetValue()), nil
		}),
		grains.OnRead(countJar, func(c *coins, _ *grains.View, _ *coins) (*coins, error) { return wrapperspb.Int64(c.GetValue()), nil }),
		grains.OnWrite(pourLater, func(_ *coins, t *grains.Turn, to *wrapperspb.StringValue) (*coins, error) {
			pourTask.Start(t, to)
			return new(coins), nil
		}),
		grains.OnTask(pourTask, func(t *grains.TaskTurn, to *wrapperspb.StringValue) (*coins, error) {
			return new(coins), pour(t, t, t.ID(), t.Key(), to.GetValue())
		},
			func(_ *coins, _ *grains.Turn, r grains.Result[*wrapperspb.StringValue, *coins]) error {
				poured <- r.Err
				return nil
			}))
}

// TestTransactionsOnEachStore moves coins in a ring of jars, from a client and from tasks, while another
// transaction adds them up.
func TestTransactionsOnEachStore(t *testing.T) {
	t.Parallel()
	const ring, rounds = 8, 5
	server := testservice.Postgres(t)
	for name, on := range map[string]struct {
		store string
		nodes int
	}{
		"memory": {quern.StoreMemory, 2}, "embedded": {quern.StoreEmbedded, 1}, "replicated": {quern.StoreReplicated, 3}, "postgres": {server.URL(), 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			poured := make(chan error, ring)
			nodes := openStore(t, on.nodes, quern.Config{Store: on.store, Shards: 16, Kinds: []*grains.Kind{jars(poured)}})
			ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
			defer cancel()
			c := dialNode(t, nodes[0], client.Options{})
			jar := func(i int) string { return fmt.Sprint("jar", i%ring) }
			audit := func() (all [ring]int64) {
				txn := handles.NewTxn(c, "audit")
				var replies [ring]grains.Reply[*coins]
				for i := range replies {
					replies[i] = countJar.In(txn, jar(i), new(coins))
				}
				err, sum := txn.Commit(ctx), int64(0)
				for i, reply := range replies {
					found, failed := reply.Value()
					all[i], err = found.GetValue(), errors.Join(err, failed)
					sum += all[i]
				}
				if err != nil || sum != 0 {
					t.Errorf("the jars have %v: %v", all, err)
				}
				return all
			}
			var callers sync.WaitGroup
			for i := range ring {
				callers.Go(func() {
					_, err := pourLater.Call(ctx, c, jar(i), wrapperspb.String(jar(0)))
					for round := range 2 * rounds { // each second one is a retry
						err = errors.Join(err, pour(ctx, c, fmt.Sprint(round/2), jar(i), jar(i+1)))
					}
					if err == nil {
						err = <-poured
					}
					audit()
					if err != nil {
						t.Error(err)
					}
				})
			}
			callers.Wait()
			if got, want := audit(), [ring]int64{ring - 1, -1, -1, -1, -1, -1, -1, -1}; got != want {
				t.Errorf("the jars have %v, want %v", got, want)
			}
		})
	}
}

// TestTransactionsOnEveryWay checks that transactions behave the same in process, over a stream
// and with unary calls.
func TestTransactionsOnEveryWay(t *testing.T) {
	t.Parallel()
	node, ways := allWays(t)
	stock := int64(0)
	for name, to := range ways {
		for range 3 {
			stock += 7
			x := handles.NewTxn(to, "sku").IfCounter("{sku}stock", handles.GreaterOrEqual, stock-7)
			put := x.MapPut("{sku}note", []byte(name), handles.PutOptions{})
			add, note := x.CounterAdd("{sku}stock", 7), x.MapGet("{sku}note")
			if err := x.Commit(t.Context()); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			value, err := add.Value()
			version, err2 := put.Version()
			got, err3 := note.Value()
			if errors.Join(err, err2, err3) != nil || value != stock || got.Version != version || string(got.Value) != name || add.Origin().Node != node.Name() {
				t.Errorf("%s: %d, %d, %+v, %v; want %d", name, value, version, got, errors.Join(err, err2, err3), stock)
			}
		}
		for what, row := range map[string]struct {
			fill   func(*handles.Txn)
			reason failure.Reason
			place  string
		}{
			"condition":  {func(x *handles.Txn) { x.IfAbsent("{sku}note") }, failure.ConditionFailed, "conditions[0]: "},
			"operation":  {func(x *handles.Txn) { x.CounterAdd("{sku}big", 1<<62); x.CounterAdd("{sku}big", 1<<62) }, failure.Overflow, "operations[2]: "},
			"guard":      {func(x *handles.Txn) { x.Guarded(handles.Guard{Lock: "l", Token: 1}) }, failure.FencedToken, "operations[0]: "},
			"two shards": {func(x *handles.Txn) { x.IfHeld(handles.Guard{Lock: "elsewhere", Token: 1}) }, failure.CrossShard, "conditions[0]: "},
			"lock":       {func(x *handles.Txn) { x.IfHeld(handles.Guard{Lock: "{sku}lock", Token: 1}) }, failure.ConditionFailed, "conditions[0]: "},
		} {
			if _, err := handles.NewCounter(to, "{sku}stock").Guarded(handles.Guard{Lock: "l", Token: 2}).Add(t.Context(), 0); err != nil {
				t.Fatal(err)
			}
			x := handles.NewTxn(to, "sku")
			add := x.CounterAdd("{sku}stock", 1)
			row.fill(x)
			err := x.Commit(t.Context())
			if !errors.Is(err, row.reason) || failure.OutcomeOf(err) != failure.NotDone || !strings.Contains(err.Error(), row.place) {
				t.Errorf("%s, %s: %v", name, what, err)
			}
			if _, again := add.Value(); !errors.Is(again, row.reason) {
				t.Errorf("%s, %s: the answer is %v", name, what, again)
			}
		}
		once := func() (int64, error) {
			x := handles.NewTxn(to, "sku").IdempotencyKey("id-" + name)
			add := x.CounterAdd("{sku}once", 1)
			if err := x.Commit(t.Context()); err != nil {
				return 0, err
			}
			return add.Value()
		}
		first, err := once()
		if second, again := once(); first != second || err != nil || again != nil {
			t.Errorf("%s: once: %d, %d, %v, %v", name, first, second, err, again)
		}
	}
	if got, err := node.Counter("{sku}stock").Get(t.Context()); got != stock || err != nil {
		t.Errorf("%d, %v, want %d", got, err, stock)
	}
}

// TestTransactionsOverHTTP sends valid and invalid transactions as handwritten JSON.
func TestTransactionsOverHTTP(t *testing.T) {
	t.Parallel()
	node, _ := allWays(t)
	thousand := strings.TrimSuffix(strings.Repeat(`{"counterAdd":{"key":"{x}a"}},`, 1000), ",")
	for _, row := range []struct {
		body           string
		status         int
		reason, within string
	}{
		{`{"key":"x","conditions":[{"counter":{"key":"{x}a","comparison":"COMPARISON_EQUAL","value":"0"}}],"operations":[{"counterAdd":{"key":"{x}a","delta":"5"}},{"mapPut":{"key":"{x}m","value":"dg=="}},{"counterGet":{"key":"{x}a"}}]}`, http.StatusOK, "", `"counterGet":{"value":"5"`},
		{`{"key":"x","conditions":[{"counter":{"key":"{x}a","comparison":"COMPARISON_NOT_EQUAL","value":"5"}}],"operations":[{"counterAdd":{"key":"{x}a"}}]}`, http.StatusBadRequest, "CONDITION_FAILED", "conditions[0]: the counter is 5, not != 5"},
		{`{"key":"x","conditions":[{"lock":{"key":"b","token":"1"}}]}`, http.StatusBadRequest, "CROSS_SHARD", "conditions[0]"},
		{`{"key":"x","operations":[` + thousand + `]}`, http.StatusBadRequest, "INVALID_FIELD", "too many operations: 1000"},
		{`{"key":"x"}`, http.StatusBadRequest, "INVALID_FIELD", "empty"},
		{`{"operations":[{"counterAdd":{"key":"a"}}]}`, http.StatusBadRequest, "INVALID_KEY", ""},
		{`{"key":"x","operations":[{}]}`, http.StatusBadRequest, "INVALID_FIELD", "operations[0]"},
		{`{"key":"x","operations":[{"counterAdd":{}}]}`, http.StatusBadRequest, "INVALID_KEY", "operations[0]"},
		{`{"key":"x","operations":[{"treeAdd":{"key":"{x}a"}}]}`, http.StatusBadRequest, "", "treeAdd"},
		{`{"key":"x","operations":[{"counterAdd":{"key":"{x}a","idempotencyKey":"i"}}]}`, http.StatusBadRequest, "INVALID_FIELD", "operations[0]"},
		{`{"key":"x","operations":[{"mapPut":{"key":"{x}a","value":"` + strings.Repeat("AAAA", 22_000) + `"}}]}`, http.StatusBadRequest, "LIMIT", "operations[0]"},
		{`{"key":"x","operations":[{"counterAdd":{"key":"{x}a"}},{"counterAdd":{"key":"{x}a"}}]}`, http.StatusOK, "", `"value":"7"`},
	} {
		status, reason, text := postJSON(t, node, "/quern.v1.TransactionService/Commit", row.body)
		if status != row.status || row.reason != "" && reason != row.reason || !strings.Contains(text, row.within) {
			t.Errorf("%.100s: %d %s %.300s", row.body, status, reason, text)
		}
	}
}
