//go:build system

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage/postgres"
)

type resident struct{ City string }

var (
	moveResident   = grains.Write[string, struct{}]("Resident", "Move") // the empty city deletes the grain
	countNeighbors = grains.Write[struct{}, int]("Resident", "CountNeighbors")
	byCity         = grains.NewIndex[resident, string]("Resident", "byCity")
)

func residents() *grains.Kind {
	return grains.New("Resident",
		grains.OnWrite(moveResident, func(r *resident, t *grains.Turn, city string) (struct{}, error) {
			r.City = city
			if city == "" {
				t.Delete()
			}
			return struct{}{}, nil
		}),
		grains.OnWrite(countNeighbors, func(r *resident, t *grains.SlowTurn, _ struct{}) (int, error) {
			keys, err := residentsOf(t, t, r.City)
			return len(keys), err
		}),
		grains.OnIndex(byCity, func(r *resident) []string { return []string{r.City} })).TrackChanges()
}

// residentsOf returns the keys of the residents of a city. It waits until the index is built.
func residentsOf(ctx context.Context, to handles.Invoker, city string) (keys []string, _ error) {
	for m, err := range byCity.Find(ctx, to, city) {
		if errors.Is(err, failure.IndexNotReady) {
			return residentsOf(ctx, to, city)
		} else if err != nil {
			return nil, err
		}
		keys = append(keys, m.Key)
	}
	return keys, nil
}

// catchUp applies the changes after a cursor to a map from keys to cities.
func catchUp(ctx context.Context, to handles.Invoker, after grains.Cursor, cities map[string]string) (_ grains.Cursor, failed error) {
	for page, err := range grains.Changes[resident](ctx, to, "Resident", after) {
		for _, c := range page.Changes {
			delete(cities, c.Key)
			if c.State != nil {
				cities[c.Key] = c.State.City
			}
		}
		if after, failed = page.Cursor, err; page.CaughtUp {
			break
		}
	}
	return after, failed
}

// openStore opens one node, or a cluster of several, and waits until they own all shards.
func openStore(tb testing.TB, nodes int, cfg quern.Config) []*quern.Node {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), clusterPatience)
	defer cancel()
	cfg.Listen = "127.0.0.1:0"
	if nodes > 1 {
		cfg.Consul, cfg.Cluster = testservice.Consul(tb, consulproc.Options{}).Addr(), "test"
	}
	all, errs := make([]*quern.Node, nodes), make([]error, nodes)
	var opening sync.WaitGroup
	for i := range all {
		own := cfg
		own.Node = fmt.Sprint("n", i+1)
		if cfg.Store == quern.StoreEmbedded || cfg.Store == quern.StoreReplicated {
			own.DataDir = tb.TempDir()
		}
		opening.Go(func() { all[i], errs[i] = quern.Open(ctx, own) })
	}
	opening.Wait()
	if err := errors.Join(errs...); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		var closing sync.WaitGroup
		for _, n := range all {
			closing.Go(func() { _ = n.Close(context.WithoutCancel(ctx)) }) // the last replica has no majority
		}
		closing.Wait()
	})
	for _, n := range all {
		settle(ctx, tb, n, nodes)
	}
	return all
}

func dialNode(tb testing.TB, n *quern.Node, o client.Options) *client.Client {
	tb.Helper()
	c, err := client.DialWith(tb.Context(), n.GRPCAddr(), o)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() })
	return c
}

// TestQueriesOnEachStore queries and follows through every node and every sort of client, with one cursor.
// In a cluster, one node leaves halfway.
func TestQueriesOnEachStore(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	for name, on := range map[string]struct {
		store string
		nodes int
	}{
		"memory": {quern.StoreMemory, 1}, "memory cluster": {quern.StoreMemory, 2}, "embedded": {quern.StoreEmbedded, 1}, "replicated": {quern.StoreReplicated, 3},
		"postgres": {server.URL("schema=one"), 1}, "postgres cluster": {server.URL("schema=two"), 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := openStore(t, on.nodes, quern.Config{Store: on.store, Shards: 16, Kinds: []*grains.Kind{residents()}})
			ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
			defer cancel()
			first := nodes[0]
			ways := []handles.Invoker{nodes[len(nodes)-1], dialNode(t, first, client.Options{}), first, dialNode(t, first, client.Options{GRPC: true}), dialNode(t, first, client.Options{Unary: true})}
			cities, copied, cursor := make(map[string]string), make(map[string]string), grains.Cursor("")
			for round, to := range ways {
				if round == 2 && len(nodes) > 1 {
					if err := nodes[len(nodes)-1].Close(ctx); err != nil {
						t.Fatal(err)
					}
				}
				var writers sync.WaitGroup
				for i := range 250 { // more matches than the first page has
					key, city := fmt.Sprint("r", i+10*round), []string{"Oslo", "Oslo", "Oslo", "Rome", ""}[(i+round)%5]
					cities[key] = city
					if city == "" {
						delete(cities, key)
					}
					writers.Go(func() {
						if _, err := moveResident.Call(ctx, to, key, city); err != nil {
							t.Error(err)
						}
					})
				}
				writers.Wait()
				want := slices.DeleteFunc(slices.Sorted(maps.Keys(cities)), func(key string) bool { return cities[key] != "Oslo" })
				if got, err := residentsOf(ctx, to, "Oslo"); !slices.Equal(got, want) || err != nil {
					t.Fatalf("round %d: found %d of %d, %v", round, len(got), len(want), err)
				}
				if got, err := countNeighbors.Call(ctx, to, want[0], struct{}{}); got != len(want) || err != nil {
					t.Fatalf("round %d: a slow handler found %d of %d, %v", round, got, len(want), err)
				}
				totals, err := byCity.CountBy(ctx, to, "")
				if fmt.Sprint(totals) != fmt.Sprintf("[{Oslo %d 0} {Rome %d 0}]", len(want), len(cities)-len(want)) || err != nil {
					t.Fatalf("round %d: counted %v among %d, %v", round, totals, len(cities), err)
				}
				page, next, err := byCity.Where("", "^=", "Os").Page(ctx, to, grains.Range[string]{KeysOnly: true}, 1000)
				if len(page) != len(want) || next != "" || err != nil {
					t.Fatalf("round %d: the page has %d of %d, %v", round, len(page), len(want), err)
				}
				if cursor, err = catchUp(ctx, to, cursor, copied); !maps.Equal(copied, cities) || err != nil {
					t.Fatalf("round %d: the copy has %d of %d, %v", round, len(copied), len(cities), err)
				}
			}
		})
	}
}

// TestTotalsDuringWrites counts grains that keep moving through the index, in transactions and by themselves. In a
// cluster, one node leaves meanwhile.
func TestTotalsDuringWrites(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	for name, on := range map[string]struct {
		store string
		nodes int
	}{
		"memory cluster": {quern.StoreMemory, 2}, "embedded": {quern.StoreEmbedded, 1}, "postgres cluster": {server.URL(), 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := openStore(t, on.nodes, quern.Config{Store: on.store, Shards: 4, Kinds: []*grains.Kind{residents()}})
			ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
			defer cancel()
			const pairs, moves = 8, 20
			var writers sync.WaitGroup
			var done atomic.Int64
			var keys []string // each also has a counter, which shows whether its shard has kept its data
			isLost := func(key string) bool { return succeeded(nodes[0].Counter(key).Get(ctx))(t) == 0 }
			for i := range pairs {
				one, other := fmt.Sprint("a", i), fmt.Sprint("b", i)
				for _, key := range []string{one, other} {
					succeeded(nodes[0].Counter(key).Add(ctx, 1))(t)
					succeeded(moveResident.Call(ctx, nodes[0], key, "Oslo"))(t)
					keys = append(keys, key)
				}
				writers.Go(func() {
					defer done.Add(1)
					for n := range moves {
						txn := handles.NewTxn(nodes[0], one)
						moveResident.In(txn, one, fmt.Sprint(n%3))
						moveResident.In(txn, other, fmt.Sprint(n%5))
						_ = txn.Commit(ctx) // the count is the same for any outcome
					}
				})
			}
			if len(nodes) > 1 {
				writers.Go(func() { _ = nodes[1].Close(ctx) })
			}
			defer writers.Wait()
			for more := true; more; {
				more = done.Load() < pairs
				n, err := byCity.Count(ctx, nodes[0])
				if errors.Is(err, failure.IndexNotReady) || (n == 2*pairs && err == nil) {
					continue
				}
				if on.store == quern.StoreMemory && err == nil && n < 2*pairs && slices.ContainsFunc(keys, isLost) {
					t.Log("the process has stalled for longer than a lease, so the memory store has lost a shard")
					return
				}
				t.Fatalf("counted %d of %d, %v", n, 2*pairs, err)
			}
		})
	}
}

// TestPagesShowWholeTransactions reads pages on PostgreSQL while transactions across nodes move pairs of grains together.
// A page that meets a hold needs a read after the one that was meant to be its last.
func TestPagesShowWholeTransactions(t *testing.T) {
	t.Parallel()
	n := openStore(t, 2, quern.Config{Store: testservice.Postgres(t).URL(), Shards: 4, Kinds: []*grains.Kind{residents()}})[0]
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	const pairs = 8
	move := func(pair, city int) error {
		txn := handles.NewTxn(n, fmt.Sprint("a", pair))
		moveResident.In(txn, fmt.Sprint("a", pair), fmt.Sprint(city))
		moveResident.In(txn, fmt.Sprint("b", pair), fmt.Sprint(city))
		return txn.Commit(ctx)
	}
	for pair := range pairs {
		if err := move(pair, 0); err != nil {
			t.Fatal(err)
		}
	}
	succeeded(residentsOf(ctx, n, "0"))(t)
	var writers sync.WaitGroup
	var over atomic.Bool
	defer writers.Wait()
	defer over.Store(true)
	for pair := range pairs {
		writers.Go(func() {
			for city := 1; !over.Load(); city++ {
				_ = move(pair, city%7) // the pair stays together after any outcome
			}
		})
	}
	for i := range 600 {
		index := []grains.Index[resident, string]{byCity, grains.ByKey[resident]("Resident")}[i%2]
		keysOnly := i%4 == 0
		page, _, err := index.Page(ctx, n, grains.Range[string]{KeysOnly: keysOnly}, 3*pairs)
		if err != nil || len(page) != 2*pairs {
			t.Fatalf("page %d has %d of %d grains, %v", i, len(page), 2*pairs, err)
		}
		cities := make(map[string]string)
		for _, m := range page {
			cities[m.Key] = m.Value
			if !keysOnly {
				cities[m.Key] = m.State.City
			}
		}
		for pair := range pairs {
			if cities[fmt.Sprint("a", pair)] != cities[fmt.Sprint("b", pair)] {
				t.Fatalf("page %d shows a part of a transaction: %v", i, cities)
			}
		}
	}
}

// tripCounter counts the messages with which a PostgreSQL server ends a round trip.
type tripCounter struct{ atomic.Int64 }

func (c *tripCounter) Write(p []byte) (int, error) {
	c.Add(int64(bytes.Count(p, []byte("Z\x00\x00\x00\x05"))))
	return len(p), nil
}

// countTrips returns a URL that leads to the server through the counter.
func countTrips(t *testing.T, server *pgproc.Server, trips *tripCounter) string {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = lis.Close()
		running.Wait()
	})
	running.Go(func() {
		for near, err := lis.Accept(); err == nil; near, err = lis.Accept() {
			far, err := net.Dial("unix", server.Socket())
			if err != nil {
				t.Error(err)
				return
			}
			running.Go(func() {
				_, _ = io.Copy(far, near)
				_ = far.Close()
			})
			running.Go(func() {
				_, _ = io.Copy(io.MultiWriter(trips, near), far)
				_ = near.Close()
			})
		}
	})
	return "postgres://" + pgproc.Role + "@" + lis.Addr().String() + "/" + pgproc.Role + "?sslmode=disable"
}

// TestRoundTripsOfQueries counts on the wire. It takes the lowest of many counts, because nodes also use
// their server in the background, and do so without a break while their shards start.
func TestRoundTripsOfQueries(t *testing.T) {
	t.Parallel()
	var trips tripCounter
	url := countTrips(t, testservice.Postgres(t), &trips)
	for nodes := 1; nodes <= 2; nodes++ {
		n := openStore(t, nodes, quern.Config{Store: fmt.Sprint(url, "&schema=s", nodes), Shards: 256, Kinds: []*grains.Kind{residents()}})[0]
		for i := range 10 {
			succeeded(moveResident.Call(t.Context(), n, fmt.Sprint(i), "Oslo"))(t)
		}
		wantTrips := func(want int64, name string, query func()) {
			fewest := int64(math.MaxInt64)
			for i := 0; i < 1000 && fewest > want; i++ {
				before := trips.Load()
				query()
				fewest = min(fewest, trips.Load()-before)
			}
			if fewest != want {
				t.Errorf("%d nodes: %s takes %d round trips, want %d", nodes, name, fewest, want)
			}
		}
		var cursor grains.Cursor
		// A query reads its entries, and then their states. Those round trips also begin and end its snapshot.
		wantTrips(2, "a query", func() { succeeded(residentsOf(t.Context(), n, "Oslo"))(t) })
		wantTrips(2, "reading changes", func() { cursor = succeeded(catchUp(t.Context(), n, "", map[string]string{}))(t) })
		wantTrips(1, "finding no changes", func() { succeeded(catchUp(t.Context(), n, cursor, nil))(t) })
	}
}

// TestFollowerNoticesAnAcceptedLoss takes back a change that a follower has seen.
func TestFollowerNoticesAnAcceptedLoss(t *testing.T) {
	t.Parallel()
	server, ctx := testservice.Postgres(t), t.Context()
	db := succeeded(pgx.Connect(ctx, server.URL()))(t)
	defer db.Close(ctx)
	cfg := quern.Config{Store: server.URL(), Shards: 4, Kinds: []*grains.Kind{residents()}}
	n, copied := openStore(t, 1, cfg)[0], make(map[string]string)
	succeeded(moveResident.Call(ctx, n, "ann", "Oslo"))(t)
	cursor := succeeded(catchUp(ctx, n, "", copied))(t)
	succeeded(db.Exec(ctx, `CREATE TABLE old AS TABLE quern.states`))(t)
	succeeded(moveResident.Call(ctx, n, "ann", "Rome"))(t)
	if err := n.Close(ctx); err != nil {
		t.Fatal(err)
	}
	n = openStore(t, 1, cfg)[0]
	cursor = succeeded(catchUp(ctx, n, cursor, copied))(t) // a restart alone leaves the cursor valid
	if err := n.Close(ctx); err != nil {
		t.Fatal(err)
	}
	succeeded(db.Exec(ctx, `DELETE FROM quern.states; INSERT INTO quern.states TABLE old; UPDATE quern.history SET lost = 'a test says so'`))(t)
	accepting := succeeded(postgres.Open(ctx, postgres.Options{URL: cfg.Store, AcceptLoss: true}))(t)
	if err := accepting.Close(ctx); err != nil {
		t.Fatal(err)
	}
	n = openStore(t, 1, cfg)[0]
	if _, err := catchUp(ctx, n, cursor, copied); !errors.Is(err, failure.CursorAhead) || !strings.Contains(err.Error(), "lost") {
		t.Errorf("the follower has %v, and got %v", copied, err)
	}
	succeeded(catchUp(ctx, n, "", copied))(t)
	if copied["ann"] != "Oslo" {
		t.Errorf("the new copy has %v", copied)
	}
}
