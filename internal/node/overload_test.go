package node_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A handler that sleeps uses no processor, so the capacity in these tests is that of one shard.
const (
	grindTime = 20 * time.Millisecond
	millKey   = "{mill}"
)

var (
	grind     = grains.Write[int, int]("Mill", "Grind")
	grindMany = grains.Write[int, int]("Mill", "GrindMany") // sends a message to each of so many grains
	ground    = grains.Read[int, int]("Mill", "Ground")
	jam       = grains.Write[time.Duration, int]("Mill", "Jam")
)

// A mill is a kind whose handlers are costly. It records the requests that they have run.
type mill struct {
	mu  sync.Mutex
	ran []int
}

func (m *mill) kinds() []*grains.Kind {
	return []*grains.Kind{grains.New("Mill",
		grains.OnWrite(grind, func(n *int, _ *grains.Turn, id int) (int, error) {
			time.Sleep(grindTime)
			m.mu.Lock()
			defer m.mu.Unlock()
			m.ran = append(m.ran, id)
			*n++
			return *n, nil
		}),
		grains.OnRead(ground, func(n *int, _ *grains.View, _ int) (int, error) { return *n, nil }),
		grains.OnWrite(grindMany, func(_ *int, t *grains.Turn, n int) (int, error) {
			for i := range n {
				grind.Send(t, fmt.Sprint(millKey, i), -1)
			}
			return 0, nil
		}),
		grains.OnWrite(jam, func(_ *int, _ *grains.SlowTurn, d time.Duration) (int, error) {
			time.Sleep(d)
			return 0, nil
		}))}
}

// take returns the requests that have run since the last call.
func (m *mill) take() []int {
	m.mu.Lock()
	defer m.mu.Unlock()
	ran := m.ran
	m.ran = nil
	return ran
}

// A grinder calls Mill/Grind in one way.
type grinder func(ctx context.Context, id int) error

func grindBy(to handles.Invoker) grinder {
	return func(ctx context.Context, id int) error {
		_, err := grind.Call(ctx, to, millKey, id)
		return err
	}
}

func grindInBatch(to handles.Invoker) grinder {
	return func(ctx context.Context, id int) error {
		b := handles.NewBatch(to)
		answer := grind.Batch(b, millKey, id)
		_ = b.Do(ctx) // the answer has the error
		_, err := answer.Value()
		return err
	}
}

func grindByHTTP(t *testing.T, host *memnet.Host, addr string) grinder {
	t.Helper()
	transport := &http.Transport{
		MaxIdleConnsPerHost: 1000,
		DialContext:         func(ctx context.Context, _, addr string) (net.Conn, error) { return host.Dial(ctx, addr) },
	}
	t.Cleanup(transport.CloseIdleConnections)
	return func(ctx context.Context, id int) error {
		request, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/Mill/Grind?key=%7Bmill%7D", strings.NewReader(fmt.Sprint(id)))
		request.Header.Set("Content-Type", "application/json")
		response, err := transport.RoundTrip(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		switch {
		case response.StatusCode == http.StatusTooManyRequests && response.Header.Get("Retry-After") == "1":
			return failure.New(failure.Overloaded, "%s", body)
		case response.StatusCode != http.StatusOK:
			t.Errorf("the response has the status %d and the headers %v: %s", response.StatusCode, response.Header, body)
		}
		return err
	}
}

func dialMill(t *testing.T, host *memnet.Host, addr string, o client.Options) *client.Client {
	t.Helper()
	o.Dial = host.Dial
	c, err := client.DialWith(t.Context(), addr, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func openMill(t *testing.T, m *mill, host *memnet.Host, intercepts bool) *node.Node {
	t.Helper()
	cfg := node.Config{
		Store: node.StoreMemory, Shards: 4, Listen: "127.0.0.1:7411", HTTP: "127.0.0.1:7412", Kinds: m.kinds(), Logger: slog.New(slog.DiscardHandler),
	}
	if intercepts {
		allow := func(ctx context.Context, _ grains.Call, next func(context.Context) error) error { return next(ctx) }
		cfg.Interceptors = []grains.Interceptor{allow}
	}
	n, err := node.OpenIn(t.Context(), cfg, node.Environment{Bind: host.Listen})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close(context.Background()) })
	return n
}

// warm makes calls until the node knows that the kind is costly.
func (m *mill) warm(t *testing.T, call grinder) {
	t.Helper()
	for range 20 {
		if err := call(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
	}
	m.take()
}

// inMill runs a test on a standalone node, whose kind is known to be costly.
func inMill(t *testing.T, test func(t *testing.T, m *mill, n *node.Node)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		m := new(mill)
		n := openMill(t, m, memnet.New(0, 0).Host("127.0.0.1"), false)
		m.warm(t, grindBy(n))
		test(t, m, n)
	})
}

// inEachWay runs a test for each of the given ways to call a kind that is known to be costly.
func inEachWay(t *testing.T, ways string, test func(t *testing.T, m *mill, call grinder)) {
	t.Helper()
	for way := range strings.SplitSeq(ways, ",") {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			m := new(mill)
			run := func(t *testing.T, call grinder) {
				t.Helper()
				m.warm(t, call)
				test(t, m, call)
			}
			if local, forwarded := strings.CutPrefix(way, "forwarded "); forwarded {
				inMembers(t, node.StoreMemory, func(w *members) { run(w.T, m.forwardedWay(w, local)) })
			} else {
				synctest.Test(t, func(t *testing.T) { run(t, m.directWay(t, way)) })
			}
		})
	}
}

func (m *mill) directWay(t *testing.T, way string) grinder {
	t.Helper()
	host := memnet.New(0, 0).Host("127.0.0.1")
	n := openMill(t, m, host, way == "intercepted")
	if way == "HTTP" {
		return grindByHTTP(t, host, "127.0.0.1:7412")
	}
	return grindIn(t, way, n, host, "127.0.0.1:7411")
}

func (m *mill) forwardedWay(w *members, way string) grinder {
	w.kinds = m.kinds()
	all := w.openAll("", "")
	where, err := all[0].Where(w.Context(), millKey)
	if err != nil {
		w.Fatal(err)
	}
	other := 0
	if where.GetNode() == "n1" {
		other = 1
	}
	return grindIn(w.T, way, all[other].Node, w.Network.Host("10.0.1.1"), fmt.Sprintf("10.0.0.%d:7411", other+1))
}

func grindIn(t *testing.T, way string, n *node.Node, host *memnet.Host, addr string) grinder {
	t.Helper()
	switch way {
	case "embedded":
		return grindBy(n)
	case "batch":
		return grindInBatch(n)
	default:
		return grindBy(dialMill(t, host, addr, client.Options{OneNode: true, Unary: way == "gRPC"}))
	}
}

const allWays = "embedded,batch,stream,intercepted,gRPC,HTTP,forwarded embedded,forwarded batch,forwarded stream,forwarded gRPC"

// hangUp is like context.WithTimeout, but the node cannot know the time in advance.
func hangUp(ctx context.Context, after time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	time.AfterFunc(after, cancel)
	return ctx, cancel
}

type patience func(context.Context, time.Duration) (context.Context, context.CancelFunc)

// offer makes n calls at the given interval, each of which may take a second. It returns their errors.
func offer(t *testing.T, call grinder, n int, interval time.Duration, limit patience) []error {
	t.Helper()
	errs := make([]error, n)
	var callers sync.WaitGroup
	for id := range n {
		callers.Go(func() {
			ctx, cancel := limit(t.Context(), time.Second)
			defer cancel()
			errs[id] = call(ctx, id)
		})
		time.Sleep(interval)
	}
	callers.Wait()
	return errs
}

func succeeded(errs []error) (n int) {
	for _, err := range errs {
		if err == nil {
			n++
		}
	}
	return n
}

func TestCallsOfCallersWhoHaveGoneDoNotRun(t *testing.T) {
	t.Parallel()
	inEachWay(t, allWays, func(t *testing.T, m *mill, call grinder) {
		const calls = 40
		errs := make([]error, calls)
		var callers sync.WaitGroup
		for id := range calls { // on a stream, both sorts of callers share a batch
			callers.Go(func() {
				ctx, cancel := hangUp(t.Context(), []time.Duration{time.Minute, grindTime}[id%2])
				defer cancel()
				errs[id] = call(ctx, id)
			})
		}
		callers.Wait()
		time.Sleep(time.Second)
		ran, served := len(m.take()), succeeded(errs)
		if served < calls/2 || ran > calls/2+8 { // a withdrawal needs up to 120 ms to reach the owner
			t.Errorf("%d calls have run and %d were answered, but only %d callers stayed", ran, served, calls/2)
		}
		if err := errors.Join(offer(t, call, calls, 0, context.WithTimeout)...); err != nil { // a stream reuses its IDs
			t.Errorf("afterwards: %v", err)
		}
	})
}

func TestCallBehindABusyGrainDoesNotRunIfItsCallerHasGone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m, host := new(mill), memnet.New(0, 0).Host("127.0.0.1")
		n := openMill(t, m, host, false)
		c := dialMill(t, host, "127.0.0.1:7411", client.Options{})
		go jam.Call(t.Context(), n, millKey, 5*time.Second) //nolint:errcheck // the runs below show that it was busy
		synctest.Wait()
		errs := offer(t, grindBy(c), 10, 0, hangUp)
		time.Sleep(10 * time.Second)
		if ran := m.take(); len(ran) > 0 || succeeded(errs) > 0 {
			t.Errorf("the calls %v have run", ran)
		}
	})
}

func TestBurstThatFitsItsDeadlinesIsServed(t *testing.T) {
	t.Parallel()
	inEachWay(t, "embedded,stream,HTTP,forwarded stream", func(t *testing.T, _ *mill, call grinder) {
		forever := func(ctx context.Context, _ time.Duration) (context.Context, context.CancelFunc) {
			return context.WithCancel(ctx)
		}
		for calls, limit := range map[int]patience{47: context.WithTimeout, 48: hangUp, 200: forever} {
			if err := errors.Join(offer(t, call, calls, 0, limit)...); err != nil {
				t.Errorf("in a burst of %d: %v", calls, err)
			}
		}
	})
}

// wantCapacity offers a multiple of the capacity for six seconds.
func wantCapacity(t *testing.T, m *mill, call grinder, factor int, limit patience) {
	t.Helper()
	const capacity = int(6 * time.Second / grindTime)
	errs := offer(t, call, factor*capacity, grindTime/time.Duration(factor), limit)
	began := time.Now()
	err := call(t.Context(), 0)
	if took := time.Since(began); err != nil || took > 10*grindTime {
		t.Errorf("afterwards, a call returned %v after %v", err, took)
	}
	if served := succeeded(errs); served < capacity*9/10 {
		t.Errorf("%d calls were answered in time, but the capacity is %d", served, capacity)
	}
	for _, id := range m.take() {
		if errors.Is(errs[id], failure.Overloaded) {
			t.Errorf("the call %d has run, but returned %v", id, errs[id])
		}
	}
}

func TestOverloadedNodeServesCallersWithDeadlines(t *testing.T) {
	t.Parallel()
	inEachWay(t, "embedded,stream,forwarded embedded", func(t *testing.T, m *mill, call grinder) {
		wantCapacity(t, m, call, 3, context.WithTimeout)
	})
}

func TestOverloadedNodeServesCallersWhoHangUp(t *testing.T) {
	t.Parallel()
	inEachWay(t, "embedded,HTTP,forwarded gRPC", func(t *testing.T, m *mill, call grinder) {
		wantCapacity(t, m, call, 2, hangUp)
	})
}

// TestStreamKeepsReadingWhileCallsAreQueued queues more calls than a stream has room for replies.
func TestStreamKeepsReadingWhileCallsAreQueued(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m, host := new(mill), memnet.New(0, 0).Host("127.0.0.1")
		openMill(t, m, host, false)
		c := dialMill(t, host, "127.0.0.1:7411", client.Options{})
		m.warm(t, grindBy(c))
		go offer(t, grindBy(c), 600, 100*time.Microsecond, context.WithTimeout)
		time.Sleep(100 * time.Millisecond)
		began := time.Now()
		_, err := c.Counter(millKey).Add(t.Context(), 1)
		if took := time.Since(began); err != nil || took > 6*grindTime { // it opens a session and loads the counter
			t.Errorf("an add to a counter in the same shard returned %v after %v", err, took)
		}
		time.Sleep(2 * time.Second)
	})
}

func TestOverloadIsReportedAndSparesOperators(t *testing.T) {
	t.Parallel()
	inMill(t, func(t *testing.T, _ *mill, n *node.Node) {
		findings := func() string {
			activity, _ := n.Activity(t.Context(), nil)
			return fmt.Sprint(activity.GetFindings())
		}
		go offer(t, grindBy(n), 600, grindTime/3, context.WithTimeout)
		time.Sleep(3 * time.Second)
		began := time.Now()
		in := &quernv1.GrainCommand{Kind: "Mill", Key: millKey, Method: invoke.GrainMessages}
		err := n.Invoke(t.Context(), &handles.Operation{Method: invoke.GrainRead, Key: millKey, Request: in, Reply: new(quernv1.GrainReply)})
		if took := time.Since(began); err != nil || took > 6*grindTime { // each of its turns and loads waits for one handler
			t.Errorf("listing the grain's messages returned %v after %v", err, took)
		}
		if found := findings(); !strings.Contains(found, "QuernOverloaded") || !strings.Contains(found, "Mill take 20ms") {
			t.Errorf("during the overload, the findings are %s", found)
		}
		time.Sleep(15 * time.Second)
		if found := findings(); strings.Contains(found, "QuernOverloaded") {
			t.Errorf("after the overload, the findings are %s", found)
		}
	})
}

func TestCallsAndMessagesShareAShard(t *testing.T) {
	t.Parallel()
	inMill(t, func(t *testing.T, m *mill, n *node.Node) {
		const backlog = 300
		if _, err := grindMany.Call(t.Context(), n, millKey, backlog); err != nil {
			t.Fatal(err)
		}
		served := succeeded(offer(t, grindBy(n), 600, grindTime/3, context.WithTimeout))
		count := func() (messages int) {
			for _, id := range m.take() {
				if id < 0 {
					messages++
				}
			}
			return messages
		}
		meanwhile := count()
		time.Sleep(backlog * grindTime)
		if all := meanwhile + count(); served < 80 || meanwhile < 80 || all != backlog {
			t.Errorf("%d calls and %d messages have run together, and %d of %d messages in the end", served, meanwhile, all, backlog)
		}
	})
}

func TestShedTransactionsHaveNoEffect(t *testing.T) {
	t.Parallel()
	inMill(t, func(t *testing.T, _ *mill, n *node.Node) {
		const capacity = 300 // four shards run two handlers per transaction for three seconds
		errs := offer(t, func(ctx context.Context, id int) error {
			txn := handles.NewTxn(n, fmt.Sprint("home", id))
			grind.In(txn, fmt.Sprint("home", id), id)
			grind.In(txn, fmt.Sprint("away", id), id)
			return txn.Commit(ctx)
		}, 3*capacity, 3*time.Second/(3*capacity), context.WithTimeout)
		for id, failed := range errs {
			home, err := ground.Call(t.Context(), n, fmt.Sprint("home", id), 0)
			away, awayErr := ground.Call(t.Context(), n, fmt.Sprint("away", id), 0)
			if err := errors.Join(err, awayErr); err != nil {
				t.Fatal(err)
			}
			if home != away || (failed == nil && home != 1) || (errors.Is(failed, failure.Overloaded) && home != 0) {
				t.Errorf("the transaction %d returned %v, and its steps were applied %d and %d times", id, failed, home, away)
			}
		}
		if served := succeeded(errs); served < capacity*7/10 {
			t.Errorf("%d transactions were answered in time, but the capacity is %d", served, capacity)
		}
	})
}
