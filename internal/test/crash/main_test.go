//go:build system || long

package crash

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/seeds"
)

const (
	// roleEnv makes the test binary act as a client or a node, depending on the variable's value.
	// If the variable is empty, the binary runs the tests.
	roleEnv = "QUERN_TEST_CRASH_ROLE"
	// binaryEnv names a prebuilt binary to test.
	binaryEnv = "QUERN_TEST_CRASH_BINARY"
	// patience is the timeout of every wait. It is far longer than any wait should take.
	patience = 3 * time.Minute
)

// All tests share this temporary directory.
var scratch string

func TestMain(m *testing.M) {
	switch os.Getenv(roleEnv) {
	case adderRole:
		os.Exit(adderMain(addToCounter))
	case streamerRole:
		os.Exit(streamerMain())
	case payerRole:
		os.Exit(adderMain(pay))
	case bankRole:
		bankMain()
	case hangerRole:
		hangerMain()
	case bombRole:
		bombMain()
	case tenantRole:
		tenantMain()
	}
	os.Exit(runTests(m))
}

func runTests(m *testing.M) int {
	var err error
	if scratch, err = os.MkdirTemp("", "quern-crash"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(scratch)
	// Keep the developer's own settings from affecting the nodes.
	for _, kv := range os.Environ() {
		if name, _, _ := strings.Cut(kv, "="); strings.HasPrefix(name, "QUERN_") && !keepEnv(name) {
			if err := os.Unsetenv(name); err != nil {
				fmt.Fprintln(os.Stderr, err)
				return 1
			}
		}
	}
	return m.Run()
}

// keepEnv reports whether a variable configures the tests rather than the nodes.
func keepEnv(name string) bool {
	return strings.HasPrefix(name, "QUERN_TEST_CRASH_") || strings.HasPrefix(name, "QUERN_TEST_SERVICES_") ||
		name == seeds.Variable || name == "QUERN_REQUIRE_SERVICES" || name == "QUERN_POSTGRES_BIN" || name == "QUERN_TEST_POSTGRES"
}

// build builds the binary once. If the tests run with the race detector, so does the binary, and a
// race in a node fails the test that started the node.
var build = sync.OnceValues(func() (string, error) {
	if path := os.Getenv(binaryEnv); path != "" {
		return path, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	return nodeproc.Build(ctx, scratch, true)
})

func binary(t *testing.T) string {
	t.Helper()
	path, err := build()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// serve starts a node on a data directory. By default, the node uses the embedded store and free
// ports. The node is killed when the test ends.
func serve(t *testing.T, data string, args ...string) *nodeproc.Process {
	t.Helper()
	all := []string{"serve", "--data", data, "--store", "embedded", "--http", "127.0.0.1:0"}
	if !slices.Contains(args, "--listen") {
		all = append(all, "--listen", "127.0.0.1:0")
	}
	return run(t, data, exec.CommandContext(t.Context(), binary(t), append(all, args...)...))
}

// run starts a command that runs a node on a data directory. The node is killed when the test
// ends.
func run(tb testing.TB, data string, cmd *exec.Cmd) *nodeproc.Process {
	tb.Helper()
	p, err := nodeproc.Run(cmd, data)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		p.Kill()
		if strings.Contains(p.Stderr(), "DATA RACE") || tb.Failed() {
			tb.Logf("stderr of node %d:\n%s", p.PID(), tail(p.Stderr()))
		}
		if strings.Contains(p.Stderr(), "DATA RACE") {
			tb.Error("the race detector reported the node")
		}
	})
	return p
}

// ready waits until the node accepts calls.
func ready(tb testing.TB, p *nodeproc.Process) nodeproc.Node {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), patience)
	defer cancel()
	n, err := p.Ready(ctx)
	if err != nil {
		tb.Fatal(err)
	}
	return n
}

// stop sends SIGTERM to the node and checks that the node exits cleanly.
func stop(t *testing.T, p *nodeproc.Process) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if code, err := p.Stop(ctx); err != nil || code != 0 {
		t.Fatalf("after SIGTERM the node exited with %d, %v:\n%s", code, err, tail(p.Stderr()))
	}
}

// exit waits for a process to exit by itself, and returns its exit code.
func exit(t *testing.T, p *nodeproc.Process) int {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	code, err := p.Wait(ctx)
	if err != nil {
		t.Fatalf("the process did not end: %v\n%s", err, tail(p.Stderr()))
	}
	return code
}

func dial(tb testing.TB, addr string) *client.Client {
	tb.Helper()
	return dialWith(tb, addr, client.Options{})
}

func dialWith(tb testing.TB, addr string, o client.Options) *client.Client {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), patience)
	defer cancel()
	c, err := client.DialWith(ctx, addr, o)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() })
	return c
}

// addr returns an unused loopback address on which a server can listen again after a restart. The
// port is below the ephemeral range, so no client takes the port while the server is down. On
// Linux, the host is chosen at random from the 16 million loopback addresses, so no other server
// takes the address either. The choice ignores the seed, which parallel tests share.
func addr(tb testing.TB) string {
	tb.Helper()
	low := 32768
	if b, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range"); err == nil {
		if first, err := strconv.Atoi(strings.Fields(string(b))[0]); err == nil {
			low = first
		}
	}
	host := "127.0.0.1"
	if runtime.GOOS == "linux" {
		host = fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(250), rand.IntN(250), 1+rand.IntN(250))
	}
	for range 100 {
		if low <= 12000 {
			break
		}
		a := net.JoinHostPort(host, strconv.Itoa(10000+rand.IntN(low-10000)))
		var config net.ListenConfig
		if l, err := config.Listen(tb.Context(), "tcp", a); err == nil {
			if err := l.Close(); err != nil {
				tb.Fatal(err)
			}
			return a
		}
	}
	tb.Fatal("found no free port")
	return ""
}

// chance returns a random number generator, and logs its seed.
func chance(t *testing.T) *rand.Rand {
	t.Helper()
	return rand.New(rand.NewPCG(seeds.One(t), 0))
}

// dataFolder returns the path of a data directory that does not exist yet.
func dataFolder(tb testing.TB) string {
	tb.Helper()
	return filepath.Join(tb.TempDir(), "data")
}

// tail returns the last part of a log.
func tail(s string) string {
	const most = 8000
	if len(s) > most {
		return "…" + s[len(s)-most:]
	}
	return s
}
