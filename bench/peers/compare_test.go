//go:build long

package peers

import (
	"context"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

const (
	// compareEnv enables the comparisons, which take minutes and need the whole machine. "make
	// bench-peers" sets this variable.
	compareEnv = "QUERN_BENCH_PEERS"
	// roundsEnv and roundEnv override the number of rounds and their length.
	roundsEnv = "QUERN_BENCH_PEERS_ROUNDS"
	roundEnv  = "QUERN_BENCH_PEERS_ROUND"
)

// TestCompareInProcess measures non-durable counters in one process. A map with mutexes provides
// the upper bound. The test also measures Proto.Actor, the library on which Quern is built.
func TestCompareInProcess(t *testing.T) {
	rounds, d := comparison(t)
	keys := Keys("k", 1000)
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	}()
	actors := NewActors(keys)
	defer actors.Close()
	grains := NewGrains()
	defer grains.Close()

	var figures table
	for _, callers := range []int{1, 1000} {
		name := callersOf(callers)
		t.Run(name, func(t *testing.T) {
			load := func(add func(string, int64) (int64, error)) func(context.Context, time.Duration) (float64, error) {
				return func(_ context.Context, d time.Duration) (float64, error) { return Load(callers, keys, d, add) }
			}
			result, err := Compare(t.Context(), rounds, d,
				Contender{"quern, embedded in the program, memory store", load(adder(t.Context(), node))},
				Contender{"map under mutexes (limit)", load(NewMap().Add)},
				Contender{"Proto.Actor actor, Future", load(actors.Add)},
				Contender{"Proto.Actor grain", load(grains.Add)})
			report(t, result, err)
			figures.compare(name, ratioColumn, result, 0, 1, 2, 3)
		})
	}
	figures.publish(t)
}

// startQuern starts a node with default settings as a process, and returns the node's address.
func startQuern(t *testing.T, binary, data, store string) string {
	t.Helper()
	return addrOf(t, serve(t, binary, data, "--store", store))
}

func serve(t *testing.T, binary, data string, args ...string) *nodeproc.Process {
	t.Helper()
	node, err := nodeproc.Serve(binary, data, append(args, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(node.Kill)
	return node
}

// addrOf waits until a node is ready, and returns the node's address.
func addrOf(t *testing.T, node *nodeproc.Process) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	at, err := node.Ready(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return at.GRPC
}

func connect(tb testing.TB, addr string, o client.Options) *client.Client {
	tb.Helper()
	c, err := client.DialWith(tb.Context(), addr, o)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() })
	return c
}

// adder returns a function that adds to counters through an invoker.
func adder(ctx context.Context, to handles.Invoker) func(key string, delta int64) (int64, error) {
	return func(key string, delta int64) (int64, error) { return handles.NewCounter(to, key).Add(ctx, delta) }
}

// comparison skips the test unless comparisons are enabled. It returns the number of rounds and
// the length of a round.
func comparison(t *testing.T) (rounds int, d time.Duration) {
	t.Helper()
	if os.Getenv(compareEnv) == "" {
		t.Skipf("a measurement: set %s=1, or call `make bench-peers`", compareEnv)
	}
	if tier.Race {
		t.Skip("the race detector spoils every figure")
	}
	rounds, d = 5, time.Second
	if s := os.Getenv(roundsEnv); s != "" {
		n, err := strconv.Atoi(s)
		if err != nil || n < 1 {
			t.Fatalf("%s: %q is no number of rounds", roundsEnv, s)
		}
		rounds = n
	}
	if s := os.Getenv(roundEnv); s != "" {
		length, err := time.ParseDuration(s)
		if err != nil || length <= 0 {
			t.Fatalf("%s: %q is no duration", roundEnv, s)
		}
		d = length
	}
	return rounds, d
}

func report(t *testing.T, r Result, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Write(t.Output()); err != nil {
		t.Fatal(err)
	}
	for i, name := range r.Names {
		t.Logf("every round, operations per second, %s: %.0f", name, r.Rates[i])
	}
}
