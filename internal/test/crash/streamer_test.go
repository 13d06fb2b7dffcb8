//go:build system || long

package crash

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/adds"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

const (
	streamerRole    = "streamer"
	streamerWorkers = 8
)

// TestKillThroughFaults repeatedly kills a node while client processes call the node through a
// proxy that breaks their connections. The effect of every add must match the outcome that the
// add's caller got. A caller with a long timeout must always learn the outcome, because sessions
// survive both kills and broken connections.
func TestKillThroughFaults(t *testing.T) {
	t.Parallel()
	kills := tier.Size(3, 6)
	chance := chance(t)
	data, listen := dataFolder(t), addr(t)
	node := serve(t, data, "--listen", listen)
	ready(t, node)
	network := startProxy(t, listen, chance)
	clients := startAs(t, streamerRole, 3, network.addr(), chance)
	for range kills {
		ready(t, node)
		clients.wait(1 + chance.Int64N(1000))
		node.Kill()
		node = serve(t, data, "--listen", listen)
	}
	ready(t, node)
	clients.wait(1)
	known := clients.finish()

	acked, unknown := checkTallys(t, dial(t, listen), known)
	for key, k := range known {
		for _, pair := range adds.Overlaps(k.Spans) {
			t.Errorf("%s: %s", key, pair)
		}
		for why := range k.Refused {
			t.Errorf("%s: %s", key, why)
		}
	}
	t.Logf("%d kills, %v: %d adds acknowledged, sum %d, unknown %d", kills, network, clients.acks.Load(), acked, unknown)
	stop(t, node)
}

// streamerMain is the main function of a client process. The process runs operations until stdin
// is closed, and then prints its tallies. Violations are reported in the field tally.Refused.
func streamerMain() int {
	stop := make(chan struct{})
	go func() {
		defer close(stop)
		_, _ = io.Copy(io.Discard, os.Stdin) // also returns if the parent exits
	}()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	c, err := client.Dial(ctx, os.Getenv(addrEnv))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer c.Close()
	seed, err := strconv.ParseUint(os.Getenv(seeds.Variable), 10, 64)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	o := &adds.Caller{Patience: patience, Sure: true, Acked: func() { fmt.Fprintln(os.Stdout, "ack") }}
	for i := range adderKeys {
		o.Keys = append(o.Keys, adderKey(i))
	}
	var all sync.WaitGroup
	for w := range uint64(streamerWorkers) {
		all.Go(func() { stream(stop, o, c, rand.New(rand.NewPCG(seed, w))) })
	}
	all.Wait()
	report, err := json.Marshal(tallys(&o.Ledger))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	fmt.Fprintf(os.Stdout, "result %s\n", report)
	return 0
}

// stream runs operations until the given channel is closed.
func stream(stop <-chan struct{}, o *adds.Caller, c *client.Client, r *rand.Rand) {
	for {
		o.Operate(c, r)
		timer := time.NewTimer(time.Duration(r.IntN(10)) * time.Millisecond)
		select {
		case <-timer.C:
		case <-stop:
			timer.Stop()
			return
		}
	}
}

// tallys converts a ledger to the form in which adders report their results.
func tallys(l *adds.Ledger) map[string]tally {
	counters, violations := l.Report()
	all := make(map[string]tally)
	for key, c := range counters {
		all[key] = tally{Acked: c.Acked, Unknown: c.Unknown, Seen: c.Highest, Spans: c.Spans}
	}
	if len(violations) > 0 {
		t := all[adderKey(0)]
		t.Refused = make(map[string]int64)
		for _, v := range violations {
			t.Refused[v]++
		}
		all[adderKey(0)] = t
	}
	return all
}
