//go:build long

package peers

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/quern-io/quern/bench/peers/tpcc"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	quernserve "github.com/quern-io/quern/serve"
)

// serveArgument is the first argument that turns the test binary into a node with the workloads'
// kinds.
const serveArgument = "serve"

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == serveArgument {
		os.Args = slices.Delete(os.Args, 1, 2)
		delaySyncs()
		quernserve.Main(slices.Concat(workloadKinds(), tpcc.Kinds(), []*grains.Kind{shelfKind(), accountKind()})...)
	}
	if len(os.Args) == 4 && os.Args[1] == embedArgument {
		embedNode(os.Args[2], os.Args[3] == "true")
	}
	if len(os.Args) == 4 && os.Args[1] == bankArgument {
		runBank(os.Args[2], os.Args[3])
	}
	if len(os.Args) == 4 && os.Args[1] == stepsArgument {
		runSteps(os.Args[2], os.Args[3])
	}
	os.Exit(m.Run())
}

// TestWorkloads checks that all forms of a state do the same work, and that a refused write
// changes nothing.
func TestWorkloads(t *testing.T) {
	t.Parallel()
	node := openNode(t, 0)
	for _, w := range workloads {
		actor, stop := w.actors([]string{"k"})
		defer stop()
		for i := range 5 {
			in := request{articles[i%2], int64(i)}
			want, err := actor("k", in)
			if err != nil {
				t.Fatal(err)
			}
			for _, write := range []writeFunc{w.structs(t.Context(), node), w.message(t.Context(), node)} {
				if _, err := write("k", request{in.Item, -7}); !errors.Is(err, refused) {
					t.Errorf("%s: got %v, want a refusal", w.name, err)
				}
				if got, err := write("k", in); got != want || err != nil {
					t.Errorf("%s: got %d, %v; the actor answers %d", w.name, got, err, want)
				}
			}
		}
	}
}

// This helper returns a closed loop in which each caller writes to random keys. A negative amount
// is refused.
func writes(callers int, keys []string, amount int64, write writeFunc) func(context.Context, time.Duration) (float64, error) {
	return func(_ context.Context, d time.Duration) (float64, error) {
		return loop(callers, d, func(chance *rand.Rand, _ int) func() (int, error) {
			return func() (int, error) {
				_, err := write(keys[chance.IntN(len(keys))], request{articles[chance.IntN(len(articles))], amount})
				if amount < 0 && errors.Is(err, refused) {
					err = nil
				}
				return 1, err
			}
		})
	}
}

const (
	structForm   = "Go struct"
	messageForm  = "protobuf"
	inProcess    = 256 // the number of callers
	overLoopback = 64  // the number of callers
)

// TestCompareStates measures in-process writes to 1,000 grains on the memory store, and compares
// those writes with writes to plain actors.
func TestCompareStates(t *testing.T) {
	rounds, d := comparison(t)
	keys := Keys("k", 1000)
	var figures table
	for _, w := range workloads {
		t.Run(w.name, func(t *testing.T) {
			node := openNode(t, 0)
			actor, stop := w.actors(keys)
			defer stop()
			result, err := Compare(t.Context(), rounds, d,
				Contender{structForm, writes(inProcess, keys, 1, w.structs(t.Context(), node))},
				Contender{"Proto.Actor actor, Future", writes(inProcess, keys, 1, actor)},
				Contender{messageForm, writes(inProcess, keys, 1, w.message(t.Context(), node))})
			report(t, result, err)
			figures.compare(w.name, structForm, result, 0, 1)
			figures.compare(w.name, messageForm, result, 2, 1)
		})
	}
	figures.publish(t)
}

// TestCompareRefusals measures writes that change the state and are then refused, and compares
// those writes with successful writes.
func TestCompareRefusals(t *testing.T) {
	rounds, d := comparison(t)
	keys := Keys("k", 1000)
	var figures table
	for _, w := range workloads {
		t.Run(w.name, func(t *testing.T) {
			node := openNode(t, 0)
			for i, write := range []writeFunc{w.structs(t.Context(), node), w.message(t.Context(), node)} {
				result, err := Compare(t.Context(), rounds, d,
					Contender{"successful write", writes(inProcess, keys, 1, write)}, Contender{"refusal", writes(inProcess, keys, -1, write)})
				report(t, result, err)
				figures.compare(w.name+", refused", []string{structForm, messageForm}[i], result, 1, 0)
			}
		})
	}
	figures.publish(t)
}

// TestCompareDurableStates measures writes to 1,000 grains over loopback, on the embedded store.
// The test compares those writes with HINCRBY on 1,000 hashes in a Redis server that syncs before
// it replies.
func TestCompareDurableStates(t *testing.T) {
	rounds, d := comparison(t)
	redis, err := StartRedis(t.Context(), Always)
	if errors.Is(err, ErrNoRedis) {
		testservice.Lacking(t, "redis", err.Error())
	}
	if err != nil {
		t.Fatal(err)
	}
	defer redis.Close()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	keys := Keys("k", 1000)
	var figures table
	for _, w := range workloads[:3] {
		t.Run(w.name, func(t *testing.T) {
			to := connect(t, addrOf(t, serve(t, self, t.TempDir())), client.Options{})
			result, err := Compare(t.Context(), rounds, d,
				Contender{structForm, writes(overLoopback, keys, 1, w.structs(t.Context(), to))},
				Contender{"Redis " + redis.Version + ", appendfsync always", redis.HashIncrFor(overLoopback, len(keys))},
				Contender{messageForm, writes(overLoopback, keys, 1, w.message(t.Context(), to))})
			report(t, result, err)
			figures.compare(w.name, structForm, result, 0, 1)
			figures.compare(w.name, messageForm, result, 2, 1)
		})
	}
	figures.publish(t)
}

// TestCompareIdleStates measures the heap of a node that holds idle grains and their records.
func TestCompareIdleStates(t *testing.T) {
	comparison(t)
	keys := Keys("idle:", 4000)
	var figures table
	for _, w := range workloads {
		for i, form := range []string{structForm, messageForm} { // all nodes stay open, so that nothing is freed during a measurement
			node := openNode(t, 0)
			write, before := []writeFunc{w.structs(t.Context(), node), w.message(t.Context(), node)}[i], heapInUse()
			for _, key := range keys {
				if _, err := write(key, request{articles[0], 1}); err != nil {
					t.Fatal(err)
				}
			}
			// Listing keys waits until all records are in the store.
			if _, err := node.ListKeys(t.Context(), &quernv1.KeyServiceListRequest{Kind: string(w.kinds[i].Name()), Prefix: "none"}); err != nil {
				t.Fatal(err)
			}
			figures.set(w.name, "", form, strconv.FormatUint((heapInUse()-before)/uint64(len(keys)), 10))
		}
	}
	figures.publish(t)
}
