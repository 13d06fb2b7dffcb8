//go:build long

package peers

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench/peers/statesv1"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// callRow is a load of typed calls to a user-defined kind. Redis runs INCR in every row.
type callRow struct {
	name, load string
	// Without a batch size, 64 callers make single calls. Otherwise 50 callers send batches.
	batch, keys, clients            int
	durable, keyed, meta, intercept bool
}

// TestCompareCalls measures writes to a struct kind and a protobuf kind over loopback, with the
// features that a production service uses.
func TestCompareCalls(t *testing.T) {
	rounds, d := comparison(t)
	var figures table
	for _, row := range []callRow{
		{name: "plain", load: "64 callers"},
		{name: "keyed", load: "64 callers, idempotency keys", keyed: true},
		{name: "meta", load: "64 callers, metadata", meta: true},
		{name: "interceptor", load: "64 callers, an interceptor", intercept: true},
		{name: "durable", load: "durable, 64 callers", durable: true},
		{name: "durable-keyed", load: "durable, 64 callers, idempotency keys", durable: true, keyed: true},
		{name: "durable-all", load: "durable, 64 callers, all three", durable: true, keyed: true, meta: true, intercept: true},
		{name: "batch", load: "50 callers × 128", batch: 128},
		{name: "batch-100k", load: "50 callers × 128, 100,000 grains", batch: 128, keys: 100_000},
		{name: "batch-clients", load: "50 clients × 128", batch: 128, clients: 50},
		{name: "durable-batch", load: "durable, 50 callers × 128", durable: true, batch: 128},
	} {
		t.Run(row.name, func(t *testing.T) {
			row.keys = cmp.Or(row.keys, 1000)
			all := []*measured{
				calls(t, row, structForm, grains.Write[request, int64]("Total", "Write"), request{articles[0], 1}),
				calls(t, row, messageForm, grains.Write[*statesv1.Request, *statesv1.Reply]("states.v1.Total", "Write"), &statesv1.Request{Item: articles[0], Amount: 1}),
				redisRow{workload: "counter-add", durable: row.durable, keys: row.keys, callers: row.callers(), pipeline: max(row.batch, 1)}.redis(t),
			}
			result := compareMeasured(t, rounds, d, all...)
			figures.compare(row.load, structForm, result, 0, 2)
			figures.compare(row.load, messageForm, result, 1, 2)
			var costs []string
			for _, m := range all {
				costs = append(costs, short(m.median().server))
			}
			figures.set(row.load, all[2].Name, "server's CPU µs: struct, protobuf, peer", strings.Join(costs, ", "))
		})
	}
	figures.publish(t)
}

func (row callRow) callers() int {
	if row.batch > 0 {
		return 50
	}
	return overLoopback
}

// calls starts a node, and returns the contender that applies the row's load to a method.
func calls[Q, A any](t *testing.T, row callRow, name string, m grains.WriteMethod[Q, A], in Q) *measured {
	t.Helper()
	node, addr := row.start(t)
	keys, clients := Keys("k", row.keys), make([]*client.Client, cmp.Or(row.clients, 1))
	for i := range clients { // loads the grains, and opens the sessions
		clients[i] = connect(t, addr, client.Options{})
		for some := range slices.Chunk(keys, 1000) {
			b := handles.NewBatch(clients[i])
			for _, key := range some {
				m.Batch(b, key, in)
			}
			must(t, b.Do(t.Context()))
		}
	}
	next := func(chance *rand.Rand) grains.WriteMethod[Q, A] {
		if row.keyed {
			return m.IdempotencyKey(strconv.FormatUint(chance.Uint64(), 36))
		}
		return m
	}
	return meter(name, []*nodeproc.Process{node}, func(ctx context.Context, d time.Duration) (float64, error) {
		if row.meta {
			ctx = grains.WithMeta(ctx, "tenant", "acme")
		}
		return loop(row.callers(), d, func(chance *rand.Rand, caller int) func() (int, error) {
			to := clients[caller%len(clients)]
			b := handles.NewBatch(to)
			return func() (int, error) {
				if row.batch == 0 {
					_, err := next(chance).Call(ctx, to, keys[chance.IntN(len(keys))], in)
					return 1, err
				}
				b.Reset()
				for range row.batch {
					next(chance).Batch(b, keys[chance.IntN(len(keys))], in)
				}
				return row.batch, b.Do(ctx)
			}
		})
	})
}

// start runs embedNode in a new process.
func (row callRow) start(t *testing.T) (node *nodeproc.Process, addr string) {
	t.Helper()
	self, err := os.Executable()
	must(t, err)
	data := ""
	if row.durable {
		data = t.TempDir()
	}
	node = run(t, exec.Command(self, embedArgument, data, strconv.FormatBool(row.intercept)))
	must(t, node.Until(t.Context(), func() bool { return strings.HasSuffix(node.Stdout(), "\n") }))
	return node, strings.TrimSpace(node.Stdout())
}

// embedArgument is like serveArgument for an embedded node, which can have interceptors.
const embedArgument = "embed"

// embedNode prints the address of a new node, and serves until the process is killed. Without a data
// directory, it uses the memory store.
func embedNode(data string, intercept bool) {
	machine.TuneGC() // as serve.Main does
	machine.RelaxTimers()
	cfg := quern.Config{DataDir: data, Listen: "127.0.0.1:0", Kinds: workloadKinds()}
	if data == "" {
		cfg.Store = quern.StoreMemory
	}
	if intercept {
		cfg.Interceptors = []grains.Interceptor{func(ctx context.Context, _ grains.Call, next func(context.Context) error) error { return next(ctx) }}
	}
	node, err := quern.Open(context.Background(), cfg)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(node.GRPCAddr())
	select {}
}
