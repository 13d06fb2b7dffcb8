//go:build system || long

package cluster

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/serve"
)

// millEnv is the environment variable that turns the test binary into a node with the kind Mill.
const millEnv = "QUERN_TEST_CLUSTER_MILL"

// grind costs a node much more CPU time than it costs the caller, so that the nodes saturate before the loaders do.
var grind = grains.Write[int, int]("Mill", "Grind")

func millMain() {
	serve.Main(grains.New("Mill", grains.OnWrite(grind, func(sum *[sha256.Size]byte, _ *grains.Turn, rounds int) (int, error) {
		for range rounds {
			*sum = sha256.Sum256(sum[:])
		}
		return rounds, nil
	})))
}

func floodKey(i int) string { return "flood:" + strconv.Itoa(i) }

// flood starts callers that call again as soon as a call has ended, in whatever way. Most of them add to
// counters, and the others grind. The returned function stops them, and returns the numbers of the acknowledged
// adds, of the adds with an unknown outcome, and of the acknowledged calls of grind.
func flood(c *client.Client) (stop func() string) {
	const grinders, timeout = 256, 2 * time.Second
	var (
		callers                sync.WaitGroup
		added, unknown, ground atomic.Int64
	)
	flooding, end := context.WithCancel(context.Background())
	started := make(chan struct{})
	defer close(started)
	start := func(n int, call func(ctx context.Context, key string)) {
		for range n {
			callers.Go(func() {
				<-started
				for flooding.Err() == nil {
					ctx, cancel := context.WithTimeout(flooding, timeout)
					call(ctx, floodKey(rand.IntN(keys)))
					cancel()
				}
			})
		}
	}
	start(maxOutstanding, func(ctx context.Context, key string) {
		_, err := c.Counter(key).Add(ctx, 1)
		if err == nil {
			added.Add(1)
		} else if outcomeOf(err) == clusterproc.Unknown {
			unknown.Add(1)
		}
	})
	start(grinders, func(ctx context.Context, key string) {
		if _, err := grind.Call(ctx, c, key, 20_000); err == nil {
			ground.Add(1)
		}
	})
	return func() string {
		end()
		callers.Wait()
		return fmt.Sprint(added.Load(), unknown.Load(), ground.Load())
	}
}
