//go:build long

package crash

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/figure"
)

const (
	millKeys     = 1000
	millPatience = time.Second
	overloadTime = 10 * time.Second
)

// A millCaller calls one grain of the kind Mill.
type millCaller func(ctx context.Context, key string) error

func callByClient(c *client.Client, m grains.WriteMethod[int, int]) millCaller {
	return func(ctx context.Context, key string) error {
		_, err := m.Call(ctx, c, key, 0)
		return err
	}
}

// callByHTTP returns a caller that does not tell the node its deadline, but hangs up.
func callByHTTP(b *testing.B, addr string) millCaller {
	b.Helper()
	transport := &http.Transport{MaxIdleConnsPerHost: 1 << 14}
	b.Cleanup(transport.CloseIdleConnections)
	return func(ctx context.Context, key string) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/Mill/Grind?key="+key, strings.NewReader("0"))
		if err != nil {
			return err
		}
		request.Header.Set("Content-Type", "application/json")
		response, err := transport.RoundTrip(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if response.StatusCode != http.StatusOK {
			return errors.New(string(body))
		}
		return err
	}
}

// once makes one call, and reports whether it was answered in time.
func (call millCaller) once(ctx context.Context, i int) bool {
	ctx, cancel := context.WithTimeout(ctx, millPatience)
	defer cancel()
	return call(ctx, fmt.Sprint("mill", i%millKeys)) == nil
}

// capacity returns the calls per second, and the number of calls, of callers that each wait for their reply.
func (call millCaller) capacity(ctx context.Context) (perSecond, calls float64) {
	const lasts = 3 * time.Second
	var next, answered atomic.Int64
	var callers sync.WaitGroup
	began := time.Now()
	for range 32 {
		callers.Go(func() {
			for time.Since(began) < lasts {
				if call.once(ctx, int(next.Add(1))) {
					answered.Add(1)
				}
			}
		})
	}
	callers.Wait()
	calls = float64(answered.Load())
	return calls / time.Since(began).Seconds(), calls
}

// offer starts calls at a fixed rate. It returns how many were answered in time, and how long after the last
// call the latency was normal again.
func (call millCaller) offer(ctx context.Context, perSecond float64) (answered int, recovery time.Duration) {
	var inTime atomic.Int64
	var callers sync.WaitGroup
	began := time.Now()
	for started := 0; time.Since(began) < overloadTime; time.Sleep(2 * time.Millisecond) {
		for ; float64(started) < perSecond*time.Since(began).Seconds(); started++ {
			i := started
			callers.Go(func() {
				if call.once(ctx, i) {
					inTime.Add(1)
				}
			})
		}
	}
	ended := time.Now()
	for quick := 0; quick < 3 && time.Since(ended) < time.Minute; quick++ {
		sent := time.Now()
		if !call.once(ctx, quick) || time.Since(sent) > 100*time.Millisecond {
			quick = -1
		}
	}
	recovery = time.Since(ended)
	callers.Wait()
	return int(inTime.Load()), recovery
}

// processorTime returns the processor time that a process has used, in clock ticks.
func processorTime(b *testing.B, pid int) float64 {
	b.Helper()
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		b.Fatal(err)
	}
	_, afterName, _ := strings.Cut(string(stat), ") ")
	var user, system float64
	if _, err := fmt.Sscan(strings.Join(strings.Fields(afterName)[11:13], " "), &user, &system); err != nil {
		b.Fatal(err)
	}
	return user + system
}

func workOf(b *testing.B, c *client.Client) millWork {
	b.Helper()
	w, err := countWork.Call(b.Context(), c, "meter", struct{}{})
	if err != nil {
		b.Fatal(err)
	}
	return w
}

// BenchmarkOverloadedNode reports the share of its capacity that a node answers in time under more load.
func BenchmarkOverloadedNode(b *testing.B) {
	for _, way := range []string{"http", "client", "slow"} {
		b.Run(way, func(b *testing.B) {
			n := serveTenants(b, "GOMAXPROCS=1")
			c := dial(b, n.GRPC)
			call := map[string]millCaller{
				"http": callByHTTP(b, n.HTTP), "client": callByClient(c, grind), "slow": callByClient(c, grindSlowly),
			}[way]
			call.capacity(b.Context()) // loads the grains, so that the baseline is not too low
			idle := processorTime(b, n.PID)
			capacity, calls := call.capacity(b.Context())
			perTick := calls / (processorTime(b, n.PID) - idle)
			for _, factor := range []float64{3, 10} {
				before, used := workOf(b, c).Calls, processorTime(b, n.PID)
				answered, recovery := call.offer(b.Context(), factor*capacity)
				byClock := float64(answered) / (capacity * overloadTime.Seconds())
				byProcessor := float64(answered) / (perTick * (processorTime(b, n.PID) - used))
				b.Logf("at %v times %.0f/s, %d of %d runs were in time", factor, capacity, answered, workOf(b, c).Calls-before)
				least := 0.8
				if way == "http" && factor == 10 { // the refusals alone take a quarter of the processor
					least = 0.65
				}
				figure.AtLeast(b, fmt.Sprint(factor, "x-by-cpu"), byProcessor, least)
				// On a busy machine, the node's share of a processor varies, so the figure by the clock is only a rough check.
				figure.AtLeast(b, fmt.Sprint(factor, "x-by-clock"), byClock, 0.5)
				figure.Within(b, fmt.Sprint(factor, "x-recovery"), recovery, 2*time.Second)
			}
			awaitProblem(b, n, "wait too long for a processor: the handlers of Mill")
		})
	}
}

// BenchmarkBacklogs reports how an overloaded node divides its capacity between calls and a backlog.
func BenchmarkBacklogs(b *testing.B) {
	for name, backlog := range map[string]millWork{"reminders": {Reminders: 50}, "tasks": {Tasks: 50}} {
		b.Run(name, func(b *testing.B) {
			n := serveTenants(b, "GOMAXPROCS=1")
			c := dial(b, n.GRPC)
			call := callByClient(c, grind)
			capacity, _ := call.capacity(b.Context())
			for i := range 100 {
				if _, err := queueWork.Call(b.Context(), c, fmt.Sprint("backlog", i), backlog); err != nil {
					b.Fatal(err)
				}
			}
			before := workOf(b, c)
			answered, _ := call.offer(b.Context(), 3*capacity)
			after := workOf(b, c)
			background := after.Reminders + after.Tasks - before.Reminders - before.Tasks
			possible := capacity * overloadTime.Seconds()
			figure.AtLeast(b, "calls/capacity", float64(answered)/possible, 0.25)
			figure.AtLeast(b, "backlog/capacity", float64(background)/possible, 0.25)
		})
	}
}
