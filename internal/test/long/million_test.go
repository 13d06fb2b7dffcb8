//go:build long

package long

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/serve"
)

// collectorEnv makes the test binary call serveAndCollect.
const collectorEnv = "LONG_TEST_COLLECTOR"

// serveAndCollect runs a node that collects garbage on SIGUSR1. An idle Go process would otherwise
// do so only every two minutes.
func serveAndCollect() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1)
	go func() {
		for range signals {
			runtime.GC()
		}
	}()
	serve.Main()
}

// serveCollector starts a process that calls serveAndCollect.
func serveCollector(tb testing.TB, store string) *served {
	tb.Helper()
	data := tb.TempDir()
	cmd := exec.CommandContext(tb.Context(), os.Args[0], "--data", data, "--store", store, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	cmd.Env = append(os.Environ(), collectorEnv+"=1", "GOGC=") // the node tunes its collector, as in production
	p, err := nodeproc.Run(cmd, data)
	if err != nil {
		tb.Fatal(err)
	}
	return connect(tb, p)
}

// TestAMillionWaiters requests one lock a million times over many streams, in each of two rounds.
// The lock accepts waiters up to its limit, and the remaining requests are rejected as not done.
// Other callers must still be served. The node's memory must stay bounded, and must be freed when
// the waiters leave.
func TestAMillionWaiters(t *testing.T) {
	const (
		streams = 16
		each    = 62_500
		most    = 100_000 // grains.MaxLockWaiters
		rounds  = 2
		bound   = 2048 // the heap limit in MiB, which allows for much uncollected garbage
	)
	node := serveCollector(t, "memory")
	before := allocated(t, node.HTTP)
	for round := range rounds {
		lock := node.Lock("crowd:" + strconv.Itoa(round))
		if _, err := lock.Grant(t.Context(), handles.LockOptions{Owner: "holder", TTL: time.Hour}); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		stop := alongside(t, node.Client)
		c := &crowd{key: lock.Key()}
		c.come(ctx, t, node.GRPC, streams, each)
		waiters := c.settled(t, lock)
		served := stop()
		grown, peak := allocated(t, node.HTTP)-before, rss(t, node.Process.PID())
		t.Logf("round %d: %d asked, %d wait, %d were refused; others did %d operations; heap grew by %d MiB, RSS %d MiB",
			round, c.asked.Load(), waiters, c.refused.Load(), served, grown>>20, peak)
		if waiters == 0 || waiters > most || c.refused.Load() < streams*each-most {
			t.Errorf("%d wait, %d were refused", waiters, c.refused.Load())
		}
		if served == 0 {
			t.Error("nobody else was served")
		}
		if peak > bound {
			t.Errorf("RSS is %d MiB", peak)
		}
		handOver(t, lock, 100)
		cancel()
		c.readers.Wait()
		emptied(t, lock)
		fallsBack(t, node, before+grown/4+(16<<20))
	}
}

// come opens streams concurrently, and sends the given number of acquires on each.
func (c *crowd) come(ctx context.Context, t *testing.T, addr string, streams, each int) {
	t.Helper()
	var senders sync.WaitGroup
	for i := range streams {
		m, err := c.join(ctx, dialGRPC(t, addr), strconv.Itoa(i))
		if err != nil {
			t.Fatal(err)
		}
		senders.Go(func() {
			if err := m.ask(each); err != nil {
				c.note(fmt.Errorf("stream %d: %w", i, err))
			}
		})
	}
	senders.Wait()
}

// alongside increments unrelated counters in the background. The returned function stops the
// increments and returns the number of adds. A failed add fails the test.
func alongside(t *testing.T, c *client.Client) (stop func() int) {
	t.Helper()
	end, done := make(chan struct{}), make(chan int)
	go func() {
		n := 0
		for ; ; n++ {
			select {
			case <-end:
				done <- n
				return
			default:
			}
			if _, err := c.Counter("polite:"+strconv.Itoa(n%1000)).Add(context.Background(), 1); err != nil {
				t.Errorf("an add beside the crowd: %v", err)
			}
		}
	}()
	return func() int {
		close(end)
		return <-done
	}
}

// fallsBack waits until the node's heap has shrunk to the given size.
func fallsBack(t *testing.T, node *served, bound int) {
	t.Helper()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for end := time.Now().Add(4 * time.Minute); ; <-tick.C {
		if err := node.Signal(syscall.SIGUSR1); err != nil {
			t.Fatal(err)
		}
		n := allocated(t, node.HTTP)
		if n <= bound {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("the heap has %d MiB, and was to fall to %d", n>>20, bound>>20)
		}
	}
}

// allocated returns the size of a node's heap.
func allocated(t *testing.T, addr string) int {
	t.Helper()
	return metric(t, addr, "go_memstats_alloc_bytes")
}

// metric returns the value of one of a node's metrics.
func metric(t *testing.T, addr, name string) int {
	t.Helper()
	q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+"/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	for lines := bufio.NewScanner(r.Body); lines.Scan(); {
		if v, ok := strings.CutPrefix(lines.Text(), name+" "); ok {
			n, err := strconv.ParseFloat(v, 64)
			if err != nil {
				t.Fatal(err)
			}
			return int(n)
		}
	}
	t.Fatalf("no %s in /metrics", name)
	return 0
}
