//go:build long

package cluster

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
)

// TestOldTable prevents a client from refreshing its routing table, and then restarts every node.
// The client's operations must still succeed, and each operation must be applied once.
func TestOldTable(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t, setting{nodes: 3, postgres: true, consul: true, rate: 300})
	p := startPath(t, w.network.Advertise(1))
	c, err := client.Dial(soon(t), p.addr())
	w.check(err)
	defer c.Close()
	additions := int64(0)
	for ctx := soon(t); c.Stats().Connects < uint64(w.nodes); { // repeat until the client has a stream to each owner
		w.check(ctx.Err())
		additions++
		addAll(t, c, additions)
	}
	p.silence()
	for node := 1; node <= w.nodes; node++ {
		code, err := w.cluster.Node(node).Stop(soon(t))
		w.check(err)
		if code != 0 {
			t.Errorf("n%d exited with %d", node, code)
		}
		w.away = node
		w.settle()
		w.start(node)
		w.ready(node)
		w.away = 0
		w.settle()
	}
	for range 3 {
		additions++
		addAll(t, c, additions)
	}
	if p.unheard() == 0 {
		t.Error("the client has not noticed that its table is old")
	}
	b := handles.NewBatch(w.readers[0])
	answers := make([]handles.CounterAnswer, keys)
	for key := range answers {
		answers[key] = b.CounterGet(counterKey(uint32(key)))
	}
	w.check(b.Do(soon(t)))
	for key, a := range answers {
		if value, err := a.Value(); err != nil || value != additions {
			t.Errorf("%s is %d after %d additions, %v", counterKey(uint32(key)), value, additions, err)
		}
	}
}

// addAll increments every counter, and checks that each counter reaches the given value.
func addAll(t *testing.T, c *client.Client, want int64) {
	t.Helper()
	b := handles.NewBatch(c)
	answers := make([]handles.CounterAnswer, keys)
	for key := range answers {
		answers[key] = b.CounterAdd(counterKey(uint32(key)), 1)
	}
	if err := b.Do(soon(t)); err != nil {
		t.Fatal(err)
	}
	for key, a := range answers {
		if value, err := a.Value(); err != nil || value != want {
			t.Fatalf("%s is %d after %d additions, %v", counterKey(uint32(key)), value, want, err)
		}
	}
}

// A path is a proxy between a client and a node. The proxy always forwards the client's stream.
// The proxy also forwards unary calls, which the client uses to fetch its routing table, but only
// until path.silence is called.
type path struct {
	lis     net.Listener
	to      string
	ctx     context.Context
	carried sync.WaitGroup

	mu     sync.Mutex // guards the fields below
	silent bool
	asked  int // the number of connections refused since path.silence was called
	calls  []net.Conn
}

func startPath(t *testing.T, to string) *path {
	t.Helper()
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	var config net.ListenConfig
	lis, err := config.Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &path{lis: lis, to: to, ctx: ctx}
	p.carried.Go(p.accept)
	t.Cleanup(func() {
		cancel()
		_ = lis.Close()
		p.carried.Wait()
	})
	return p
}

func (p *path) addr() string { return p.lis.Addr().String() }

func (p *path) accept() {
	for {
		near, err := p.lis.Accept()
		if err != nil {
			return
		}
		p.carried.Go(func() { p.carry(near) })
	}
}

// carry forwards one connection. The first byte distinguishes a stream from a unary call.
func (p *path) carry(near net.Conn) {
	defer near.Close()
	stop := context.AfterFunc(p.ctx, func() { _ = near.Close() })
	defer stop()
	first := make([]byte, 1)
	if _, err := io.ReadFull(near, first); err != nil || first[0] != wire.FirstByte && !p.call(near) {
		return
	}
	var d net.Dialer
	far, err := d.DialContext(p.ctx, "tcp", p.to)
	if err != nil {
		return
	}
	defer far.Close()
	if _, err := far.Write(first); err != nil {
		return
	}
	p.carried.Go(func() {
		_, _ = io.Copy(near, far)
		_ = near.Close()
	})
	_, _ = io.Copy(far, near)
}

// call reports whether a connection for unary calls may be forwarded.
func (p *path) call(near net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.silent {
		p.asked++
		return false
	}
	p.calls = append(p.calls, near)
	return true
}

// silence closes the connections for unary calls, and refuses new ones.
func (p *path) silence() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.silent = true
	for _, near := range p.calls {
		_ = near.Close()
	}
}

// unheard returns the number of connections that were refused.
func (p *path) unheard() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.asked
}
