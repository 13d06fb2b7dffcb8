//go:build long

package long

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/shardcount"
	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// neighbourEnv is the environment variable that turns the test binary into the misbehaving client
// that the variable names. The client runs until it is killed, and calls the node whose address is
// in the variable neighbourAddrEnv.
const (
	neighbourEnv     = "QUERN_TEST_NEIGHBOUR"
	neighbourAddrEnv = "QUERN_TEST_NEIGHBOUR_ADDR"
)

// A misbehaving client prints this line once it has started.
const begun = "begun"

// This map lists the misbehaving clients by name.
var neighbours = map[string]func(addr string) error{
	"a million tiny frames":                    func(addr string) error { return floods(addr, 1, tiny) },
	"a million tiny frames over 4 connections": func(addr string) error { return floods(addr, 4, tiny) },
	"empty frames": func(addr string) error {
		return floods(addr, 4, func(uint64) *quernv1.GrainServiceStreamRequest { return &quernv1.GrainServiceStreamRequest{} })
	},
	"large frames without end": func(addr string) error {
		return floods(addr, 4, func(id uint64) *quernv1.GrainServiceStreamRequest {
			m := &quernv1.GrainServiceStreamRequest{}
			for i := range uint64(10_000) {
				m.Operations = append(m.Operations, get(id*10_000+i+1))
			}
			return m
		})
	},
	"sessions without end": func(addr string) error {
		return floods(addr, 4, func(id uint64) *quernv1.GrainServiceStreamRequest {
			return &quernv1.GrainServiceStreamRequest{OpenSessions: []uint32{uint32(id % shardcount.LocalMemory)}}
		})
	},
	"wrong tokens": func(addr string) error {
		return floods(addr, 1, func(id uint64) *quernv1.GrainServiceStreamRequest {
			m := &quernv1.GrainServiceStreamRequest{Token: "wrong-" + strconv.FormatUint(id, 10)}
			for i := range uint64(16) {
				m.Operations = append(m.Operations, get(id*16+i+1))
			}
			return m
		})
	},
	"10,000 idle connections": func(addr string) error {
		var all []net.Conn // keeps the garbage collector from closing the connections
		for range 10_000 {
			conn, err := net.Dial("tcp", addr)
			if err != nil {
				return err
			}
			all = append(all, conn)
			// Send the HTTP/2 preface and an empty SETTINGS frame.
			if _, err := conn.Write([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00")); err != nil {
				return err
			}
		}
		fmt.Println(begun)
		for _, conn := range all {
			_, _ = io.Copy(io.Discard, conn)
		}
		return errors.New("the node has closed all connections")
	},
}

// tiny returns a frame with one operation.
func tiny(id uint64) *quernv1.GrainServiceStreamRequest {
	return &quernv1.GrainServiceStreamRequest{Operations: []*quernv1.StreamOperation{get(id)}}
}

func TestMain(m *testing.M) {
	if os.Getenv(archiveEnv) != "" {
		serveArchives()
		return
	}
	if os.Getenv(windowsEnv) != "" {
		serveWindows()
		return
	}
	if os.Getenv(collectorEnv) != "" {
		serveAndCollect()
		return
	}
	if kind := os.Getenv(neighbourEnv); kind != "" {
		fmt.Fprintln(os.Stderr, kind, neighbours[kind](os.Getenv(neighbourAddrEnv)))
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func get(id uint64) *quernv1.StreamOperation {
	b, err := proto.Marshal(&quernv1.CounterServiceGetRequest{Key: "neighbour:" + strconv.FormatUint(id%1000, 10)})
	if err != nil {
		panic(err)
	}
	return &quernv1.StreamOperation{Id: id, Method: 1, Request: b}
}

// floods sends frames over the given number of connections as fast as the node accepts the
// frames, and reads the replies. The client reconnects if the node closes a connection.
func floods(addr string, connections int, next func(id uint64) *quernv1.GrainServiceStreamRequest) error {
	fmt.Println(begun)
	for range connections {
		go func() {
			for {
				_ = flood(addr, next)
			}
		}()
	}
	select {}
}

func flood(addr string, next func(id uint64) *quernv1.GrainServiceStreamRequest) error {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	stream, err := quernv1.NewGrainServiceClient(conn).Stream(context.Background(), grpc.ForceCodecV2(wire.NewGRPCCodec()))
	if err != nil {
		return err
	}
	go func() {
		var raw wire.GRPCFrame
		for stream.RecvMsg(&raw) == nil {
		}
	}()
	first := &quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 1, Procedure: invoke.CounterGet.Procedure}}}
	for id := uint64(1); ; id++ {
		if err := stream.Send(first); err != nil {
			return err
		}
		first = next(id)
	}
}

// The well-behaved clients count as starved if their p99 latency is above this value. The slowdown
// that each misbehaving client causes is only logged. The test sets no
// limit on the slowdown, because the node and all clients share a few CPUs, so the slowdown mostly
// reflects the operating system's scheduling.
const starved = 50 * time.Millisecond

// TestNeighbours runs each misbehaving client in its own process, at the lowest CPU priority.
// Other clients must still get replies, and the node's memory must stay bounded.
func TestNeighbours(t *testing.T) {
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	users := filepath.Join(t.TempDir(), "access.yaml")
	if err := os.WriteFile(users, []byte("enforce: true\nusers: {anonymous: {rights: ['write *']}}"), 0o600); err != nil {
		t.Fatal(err)
	}
	process, err := nodeproc.Serve(binary, t.TempDir(), "--store", "memory", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--access", users)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(process.Kill)
	node, err := process.Ready(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c, err := client.Dial(t.Context(), node.GRPC)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	before := rss(t, process.PID())
	for kind := range neighbours {
		t.Run(kind, func(t *testing.T) {
			for _, pause := range []time.Duration{5 * time.Millisecond, 0} {
				usual := p99(t, c, pause, time.Second)
				stop := neighbour(t, kind, node.GRPC)
				crowded := p99(t, c, pause, 5*time.Second)
				grown := rss(t, process.PID()) - before
				stop()
				t.Logf("callers that pause for %v: p99 %v alone, %v beside it (%.1f times); memory grew by %d MiB",
					pause, usual, crowded, float64(crowded)/float64(usual), grown)
				if grown > 1024 {
					t.Errorf("the node's memory grew by %d MiB", grown)
				}
				figure.Within(t, "p99", crowded, starved)
			}
		})
	}
}

// neighbour starts a misbehaving client, and waits until it is running. The returned function
// kills the client.
func neighbour(t *testing.T, kind, addr string) (stop func()) {
	t.Helper()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("nice", "-n", "19", program)
	cmd.Env = append(os.Environ(), neighbourEnv+"="+kind, neighbourAddrEnv+"="+addr)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(out, make([]byte, len(begun))); err != nil {
		t.Fatal(err)
	}
	return func() {
		_ = cmd.Process.Kill()
		if err := cmd.Wait(); cmd.ProcessState.Exited() {
			t.Errorf("the neighbour has ended by itself: %v", err)
		}
	}
}

// p99 measures the p99 latency of 16 callers for the duration d. Each caller pauses after every
// add.
func p99(t *testing.T, c *client.Client, pause, d time.Duration) time.Duration {
	t.Helper()
	const callers = 16
	var (
		mu  sync.Mutex
		all []time.Duration
		wg  sync.WaitGroup
	)
	end := time.Now().Add(d)
	for caller := range callers {
		wg.Go(func() {
			counter := c.Counter("polite:" + strconv.Itoa(caller))
			var took []time.Duration
			for len(took) == 0 || time.Now().Before(end) {
				began := time.Now()
				if _, err := counter.Add(t.Context(), 1); err != nil {
					t.Error(err)
					return
				}
				took = append(took, time.Since(began))
				time.Sleep(pause)
			}
			mu.Lock()
			defer mu.Unlock()
			all = append(all, took...)
		})
	}
	wg.Wait()
	slices.Sort(all)
	return all[len(all)*99/100]
}

// BenchmarkLimits checks the latency and the CPU time of calls beside a heavy load.
func BenchmarkLimits(b *testing.B) {
	figure.Measure(b, "TestNeighbours", "TestTwiceTheSaturatingLoad", "TestAMillionReminders", "TestCostOfExpiry")
}
