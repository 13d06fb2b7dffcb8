//go:build long

package server_test

import (
	"bufio"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/server"
)

// These environment variables configure the process that holds the client ends of idle
// connections. The first two variables hold the address to dial and the number of connections.
const (
	idleAddr  = "QUERN_TEST_IDLE_ADDR"
	idleConns = "QUERN_TEST_IDLE_CONNS"
	idleFrame = "QUERN_TEST_IDLE_FRAMES" // if set, use dedicated connections instead of gRPC
	idleCA    = "QUERN_TEST_IDLE_CA"     // if set, use TLS with this certificate authority file
	idleHaste = "QUERN_TEST_IDLE_HASTE"  // if set, open all connections concurrently
)

// TestIdleClients is not a test. It is the body of the process that holds the client ends, so that
// the descriptors and memory of the test process belong to the server alone. The client process
// answers pings, and exits when its standard input is closed.
func TestIdleClients(t *testing.T) {
	addr := os.Getenv(idleAddr)
	if addr == "" {
		t.Skip("started by other tests")
	}
	n, err := strconv.Atoi(os.Getenv(idleConns))
	if err != nil {
		t.Fatal(err)
	}
	var held sync.WaitGroup
	conns := make([]net.Conn, n)
	begin, idle := greet, answerPings
	if os.Getenv(idleFrame) != "" {
		begin, idle = greetFrames, answerFramePings
	}
	var opening sync.WaitGroup
	for i := range conns {
		opening.Go(func() {
			c, err := begin(t, addr)
			if err != nil {
				t.Errorf("connection %d: %v", i, err)
				return
			}
			conns[i] = c
			held.Go(func() { idle(c) })
		})
		if os.Getenv(idleHaste) == "" {
			opening.Wait()
		}
	}
	opening.Wait()
	if t.Failed() {
		t.FailNow()
	}
	_, _ = fmt.Fprintln(os.Stdout, "connected")
	_, _ = io.Copy(io.Discard, os.Stdin)
	for _, c := range conns {
		_ = c.Close()
	}
	held.Wait()
}

// idleConfig is the TLS configuration of the idle clients.
var idleConfig = sync.OnceValues(func() (*tls.Config, error) { return client.TLSFiles(os.Getenv(idleCA), "", "") })

// dialIdle opens a connection, over TLS if the environment asks for TLS.
func dialIdle(tb testing.TB, addr, protocol string) (net.Conn, error) {
	tb.Helper()
	c, err := (&net.Dialer{}).DialContext(tb.Context(), "tcp", addr)
	if err != nil || os.Getenv(idleCA) == "" {
		return c, err
	}
	config, err := idleConfig()
	if err != nil {
		return nil, err
	}
	return certs.Handshake(tb.Context(), c, config, "localhost", protocol)
}

// greet connects and waits until the server has accepted the preface.
func greet(tb testing.TB, addr string) (net.Conn, error) {
	tb.Helper()
	c, err := dialIdle(tb, addr, "h2")
	if err != nil {
		return nil, err
	}
	return c, exchangeSettings(c)
}

// answerPings acts as an idle client until the connection closes.
func answerPings(c net.Conn) {
	f := http2.NewFramer(c, c)
	for {
		frame, err := f.ReadFrame()
		if err != nil {
			return
		}
		if p, ok := frame.(*http2.PingFrame); ok && !p.IsAck() {
			if f.WritePing(true, p.Data) != nil {
				return
			}
		}
	}
}

// greetFrames opens a stream and runs one operation on it.
func greetFrames(tb testing.TB, addr string) (net.Conn, error) {
	tb.Helper()
	c, err := dialIdle(tb, addr, wire.ALPN)
	if err != nil {
		return nil, err
	}
	adds := wire.AppendMethod(nil, 1, invoke.CounterAdd.Procedure)
	adds, err = proto.MarshalOptions{}.MarshalAppend(adds, batches(batch(1, slices.Repeat([]string{"{k}a"}, 250)...)))
	if err != nil {
		return nil, err
	}
	record := append(binary.BigEndian.AppendUint32([]byte{1}, uint32(len(adds))), adds...)
	if _, err := io.WriteString(c, framesPreface); err != nil {
		return nil, err
	}
	if _, err := io.CopyN(io.Discard, c, int64(len(framesPreface))); err != nil {
		return nil, err
	}
	if _, err := skipRecord(c); err != nil { // skip the node's hello
		return nil, err
	}
	if _, err := c.Write(record); err != nil {
		return nil, err
	}
	_, err = skipRecord(c)
	return c, err
}

func skipRecord(c net.Conn) (kind byte, err error) {
	var head [5]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return 0, err
	}
	_, err = io.CopyN(io.Discard, c, int64(binary.BigEndian.Uint32(head[1:])))
	return head[0], err
}

func answerFramePings(c net.Conn) {
	for {
		kind, err := skipRecord(c)
		if err != nil {
			return
		}
		if kind == 3 {
			if _, err := c.Write([]byte{4, 0, 0, 0, 0}); err != nil {
				return
			}
		}
	}
}

// holdIdle opens idle connections from another process, and keeps them open until the test ends.
func holdIdle(tb testing.TB, addr string, n int, env ...string) {
	tb.Helper()
	self, err := os.Executable()
	if err != nil {
		tb.Fatal(err)
	}
	cmd := exec.Command(self, "-test.run=^TestIdleClients$", "-test.v")
	cmd.Env = append(append(os.Environ(), idleAddr+"="+addr, idleConns+"="+strconv.Itoa(n)), env...)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		tb.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		tb.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		_ = in.Close()
		_ = cmd.Wait()
	})
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		if lines.Text() == "connected" {
			return
		}
		if !strings.HasPrefix(lines.Text(), "===") {
			tb.Log(lines.Text())
		}
	}
	tb.Fatal("the clients' process ended early")
}

// These constants limit the cost of an idle connection. A connection uses 17 to 18 KiB, of which
// 10 KiB are stacks. A connection would use 49 KiB if it kept a read buffer.
const (
	maxIdleBytes      = 26 << 10
	maxIdleGoroutines = 3

	// A stream on a dedicated connection uses 9 KiB.
	maxIdleFrameBytes      = 13 << 10
	maxIdleFrameGoroutines = 1

	// This limit applies to both kinds of connection over TLS.
	maxIdleTLSBytes = 40 << 10
)

// TestIdleConnections measures the cost of connections that only answer pings, and checks that an
// active client among those connections is served. The test uses fewer connections if the open
// file limit is low.
func TestIdleConnections(t *testing.T) {
	idleOnes(t, "grpc", maxIdleBytes, maxIdleGoroutines)
}

// TestIdleFrames is like TestIdleConnections for streams on dedicated connections, each of which
// has run an operation.
func TestIdleFrames(t *testing.T) {
	idleOnes(t, "frames", maxIdleFrameBytes, maxIdleFrameGoroutines, idleFrame+"=1")
}

// TestIdleTLS is like TestIdleConnections for TLS connections.
func TestIdleTLS(t *testing.T) {
	node := newAuthority(t).node(t, "")
	secured := func(c *server.Config) { c.TLS, c.AllowPlaintext = source(t, node), true }
	t.Run("grpc", func(t *testing.T) {
		idleServer(t, min(fewIdle, idleCount(t)), "grpc", maxIdleTLSBytes, maxIdleGoroutines, secured, idleCA+"="+node.CA)
	})
	t.Run("frames", func(t *testing.T) {
		idleServer(t, min(fewIdle, idleCount(t)), "frames", maxIdleTLSBytes, maxIdleFrameGoroutines, secured, idleCA+"="+node.CA, idleFrame+"=1")
	})
}

func idleOnes(t *testing.T, transport string, maxBytes int, maxGoroutines float64, env ...string) {
	t.Helper()
	idleServer(t, idleCount(t), transport, maxBytes, maxGoroutines, func(*server.Config) {}, env...)
}

func idleServer(t *testing.T, n int, transport string, maxBytes int, maxGoroutines float64, change func(*server.Config), env ...string) {
	t.Helper()
	if tier.Race {
		t.Skip("measures memory, which the race detector distorts")
	}
	s := start(t, new(together), func(c *server.Config) { c.KeepAlive = 3 * time.Second }, change)
	c := dial(t, s)
	if _, err := c.Counter("k").Add(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	before := usage()
	holdIdle(t, s.GRPCAddr(), n, env...)
	// Wait until each connection has been pinged, because a ping grows the stacks of the
	// connection's goroutines.
	pinged := time.NewTimer(4 * time.Second)
	defer pinged.Stop()
	calls := 0
	for waiting := true; waiting; calls++ {
		if _, err := c.Counter("k").Add(t.Context(), 1); err != nil {
			t.Fatalf("call %d beside idle connections: %v", calls, err)
		}
		select {
		case <-pinged.C:
			waiting = false
		default:
		}
	}
	after := quietest(n, before, maxBytes)
	if open := connections(t, s, transport); open < n {
		t.Errorf("%d connections are open, want %d and the client's", open, n)
	}
	heap, stack := (after.heap-before.heap)/n, (after.stack-before.stack)/n
	goroutines := float64(after.goroutines-before.goroutines) / float64(n)
	t.Logf("%d connections, each: heap %d B, stacks %d B, %.2f goroutines; %d calls beside them", n, heap, stack, goroutines, calls)
	if bytes := heap + stack; bytes > maxBytes {
		t.Errorf("%d bytes a connection, at most %d", bytes, maxBytes)
	}
	if goroutines > maxGoroutines+0.1 {
		t.Errorf("%.2f goroutines a connection, at most %.0f", goroutines, maxGoroutines)
	}
}

// fewIdle is the number of connections to use if opening more would take too long. This many are
// enough for a measurement.
const fewIdle = 2_000

// idleCount returns the number of connections that this machine can support in a test.
func idleCount(t *testing.T) int {
	t.Helper()
	const many, few = 10_000, fewIdle
	var lim syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &lim); err != nil {
		t.Fatal(err)
	}
	switch {
	case lim.Cur < 3*few:
		t.Skipf("at most %d open files: too few", lim.Cur)
	case lim.Cur < 3*many/2:
		t.Logf("%d connections instead of %d: at most %d open files", few, many, lim.Cur)
		return few
	}
	return many
}

type usedMemory struct{ heap, stack, goroutines int }

// quietest returns the lowest of several measurements. A connection briefly holds a 32 KiB
// buffer while it is pinged, and on a slow machine many connections hold such a buffer at the same
// time.
func quietest(conns int, before usedMemory, maxBytes int) usedMemory {
	least := usage()
	for range 9 {
		if (least.heap+least.stack-before.heap-before.stack)/conns <= maxBytes {
			break
		}
		if u := usage(); u.heap+u.stack < least.heap+least.stack {
			least = u
		}
	}
	return least
}

// usage returns the amount of memory that is currently live.
func usage() usedMemory {
	runtime.GC()
	runtime.GC() // a second collection frees the memory that finalizers released after the first collection
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return usedMemory{heap: int(m.HeapAlloc), stack: int(m.StackInuse), goroutines: runtime.NumGoroutine()}
}

// BenchmarkReturn has 10,000 clients connect at the same time, as clients do after a node
// restarts. It measures the time until every client has connected over TLS and run an operation.
func BenchmarkReturn(b *testing.B) {
	const clients = 10_000
	node := newAuthority(b).node(b, "")
	cpu := machine.CPUTime()
	defer func() { b.ReportMetric(float64(machine.CPUTime()-cpu)/float64(b.N*clients), "node-cpu-ns/client") }()
	for b.Loop() {
		s := start(b, new(together), func(c *server.Config) { c.TLS = source(b, node) })
		holdIdle(b, s.GRPCAddr(), clients, idleCA+"="+node.CA, idleFrame+"=1", idleHaste+"=1")
	}
}
