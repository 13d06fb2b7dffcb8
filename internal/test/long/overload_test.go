//go:build long

package long

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// TestTwiceTheSaturatingLoad runs twice as many callers as a node admits, for a minute. The node's
// memory must stay flat, and the node must reject the excess calls as not done. The node's CPU
// time per add may be at most 25% higher than at peak throughput. The test does not check the
// throughput itself, which depends mostly on how much of the machine the callers use.
func TestTwiceTheSaturatingLoad(t *testing.T) {
	const (
		admitted    = 16_384 // server.Config.MaxInFlight
		connections = 16     // a connection admits 4,096 calls
		keys        = 10_000
	)
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	process, err := nodeproc.Serve(binary, t.TempDir(), "--store", "embedded", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(process.Kill)
	node, err := process.Ready(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	load := &load{keys: keys}
	for range connections {
		c, err := client.DialWith(t.Context(), node.GRPC, client.Options{Unary: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		load.clients = append(load.clients, c)
	}
	// price runs the load, and returns the throughput and the node's CPU time per add in
	// microseconds.
	price := func(callers int, d time.Duration, sample func()) (perSecond, each float64) {
		before := cpu(t, load.clients[0])
		perSecond = load.run(t, callers, d, sample)
		return perSecond, (cpu(t, load.clients[0]) - before) / (perSecond * d.Seconds()) * 1e6
	}
	peak, best := price(1024, 20*time.Second, nil)
	refused := load.overloaded.Load()
	var sizes []int
	rate, each := price(2*admitted, time.Minute, func() { sizes = append(sizes, rss(t, process.PID())) })
	t.Logf("at its best %.0f/s for %.1f µs each, overloaded %.0f/s for %.1f µs, refused %d, lost or failed otherwise %d, MiB over time %v",
		peak, best, rate, each, load.overloaded.Load()-refused, load.failed.Load(), sizes)
	if load.overloaded.Load() == refused {
		t.Error("nothing was refused: the load was too small to show anything")
	}
	if n := load.failed.Load(); n > 0 {
		t.Errorf("%d calls failed for another reason", n)
	}
	if each > 1.25*best {
		t.Errorf("an add costs %.1f µs under twice the load, %.1f µs at the best", each, best)
	}
	early, last := sizes[len(sizes)/4], sizes[len(sizes)-1]
	if last > early*5/4+64 {
		t.Errorf("memory went from %d to %d MiB", early, last)
	}
	load.check(t)
}

// cpu returns the CPU time that a node has used, in seconds.
func cpu(t *testing.T, of *client.Client) float64 {
	t.Helper()
	status, err := of.Status(context.WithoutCancel(t.Context()))
	if err != nil {
		t.Fatal(err)
	}
	return status.GetNodes()[0].GetCpuSeconds()
}

type load struct {
	keys               int
	clients            []*client.Client
	acked              sync.Map // key number → *atomic.Int64
	overloaded, failed atomic.Int64
}

// run keeps callers busy for the duration d and returns the adds per second. A rejected caller
// waits for about as long as the error's RetryAfter.
func (l *load) run(t *testing.T, callers int, d time.Duration, sample func()) float64 {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	var done atomic.Int64
	var wg sync.WaitGroup
	for caller := range callers {
		to := l.clients[caller%len(l.clients)]
		wg.Go(func() {
			for ctx.Err() == nil {
				if l.add(ctx, to) {
					done.Add(1)
				}
			}
		})
	}
	if sample != nil {
		ticker := time.NewTicker(d / 20)
		defer ticker.Stop()
		for ctx.Err() == nil {
			select {
			case <-ticker.C:
				sample()
			case <-ctx.Done():
			}
		}
	}
	wg.Wait()
	return float64(done.Load()) / d.Seconds()
}

func (l *load) add(ctx context.Context, to *client.Client) bool {
	key := rand.IntN(l.keys)
	// Let a started add finish, so that the outcome of every add is known.
	_, err := to.Counter("load:"+strconv.Itoa(key)).Add(context.WithoutCancel(ctx), 1)
	var e *failure.Error
	switch {
	case err == nil:
		n, _ := l.acked.LoadOrStore(key, new(atomic.Int64))
		n.(*atomic.Int64).Add(1)
		return true
	case errors.As(err, &e) && e.Reason == failure.Overloaded && e.Outcome() == failure.NotDone && e.RetryAfter > 0:
		l.overloaded.Add(1)
		timer := time.NewTimer(e.RetryAfter/2 + rand.N(e.RetryAfter))
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
		}
	default:
		l.failed.Add(1)
	}
	return false
}

// check compares every counter with its acknowledged adds, to detect any add that was rejected but
// still applied.
func (l *load) check(t *testing.T) {
	t.Helper()
	for key := range l.keys {
		want := int64(0)
		if n, ok := l.acked.Load(key); ok {
			want = n.(*atomic.Int64).Load()
		}
		got, err := l.clients[0].Counter("load:" + strconv.Itoa(key)).Get(t.Context())
		if err != nil || got != want {
			t.Fatalf("key %d: %d, %v; %d were acknowledged", key, got, err, want)
		}
	}
}

// rss returns a process's resident memory in MiB.
func rss(t *testing.T, pid int) int {
	t.Helper()
	status, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/status")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		if field, ok := strings.CutPrefix(line, "VmRSS:"); ok {
			kib, err := strconv.Atoi(strings.TrimSpace(strings.TrimSuffix(strings.TrimSpace(field), "kB")))
			if err != nil {
				t.Fatal(err)
			}
			return kib >> 10
		}
	}
	t.Fatal("no VmRSS")
	return 0
}
