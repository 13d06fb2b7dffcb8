//go:build system

package command

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// process represents a running quern process.
type process struct {
	*exec.Cmd
	stdout, stderr bytes.Buffer
}

func program(t *testing.T, args ...string) *process {
	t.Helper()
	p := &process{Cmd: exec.CommandContext(t.Context(), os.Args[0], args...)}
	p.Env = append(os.Environ(), asProgram+"=1")
	p.Stdout, p.Stderr = &p.stdout, &p.stderr
	return p
}

// startNode starts a node on a new data directory and waits until the node is ready. The node is
// killed when the test ends.
func startNode(t *testing.T, args ...string) (*nodeproc.Process, nodeproc.Node) {
	t.Helper()
	return startNodeIn(t, t.TempDir(), append([]string{"--listen", "127.0.0.1:0"}, args...)...)
}

// startNodeIn is like startNode, but the caller must choose the data directory and pass --listen.
func startNodeIn(t *testing.T, dir string, args ...string) (*nodeproc.Process, nodeproc.Node) {
	t.Helper()
	serve := program(t, append([]string{"serve", "--http", "127.0.0.1:0", "--data", dir}, args...)...)
	p, err := nodeproc.Run(serve.Cmd, dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	node, err := p.Ready(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return p, node
}

// end waits for the process to exit and returns its exit code.
func (p *process) end(t *testing.T) int {
	t.Helper()
	_ = p.Wait() // the caller checks the exit code
	return p.ProcessState.ExitCode()
}

func TestProcessServesAndStops(t *testing.T) {
	t.Parallel()
	for _, s := range []os.Signal{syscall.SIGTERM, syscall.SIGINT} {
		p, file := startNode(t)
		for args, want := range map[string]string{
			"counter add a -5 --json":              `{"key":"a","value":-5,"applied":-5,"text":"-5","applied_text":"-5"}` + "\n",
			"counter add b 5 --id x --min -1":      "5\n",
			"counter get none":                     "0\n",
			"bench run --duration 100ms --keys 10": "",
			"bench run --duration 100ms --keys 500 --workload counter-columns --pipeline 100 --processes 2 --connections 2": "",
			"cluster status --json": "",
		} {
			c := program(t, append(strings.Fields(args), addrFlag(args), file.GRPC)...)
			if err := c.Run(); err != nil || want != "" && c.stdout.String() != want {
				t.Errorf("%s: %v %s%s", args, err, &c.stdout, &c.stderr)
			}
		}
		if err := p.Signal(s); err != nil {
			t.Fatal(err)
		}
		if code, err := p.Wait(t.Context()); code != 0 || err != nil {
			t.Errorf("%v: exit code %d, %v:\n%s", s, code, err, p.Stderr())
		}
	}
}

func addrFlag(args string) string {
	if strings.HasPrefix(args, "bench") {
		return "--target"
	}
	return "--addr"
}

// A request that never completes keeps the node from shutting down gracefully, but a second signal
// stops the node immediately.
func TestSecondSignalEndsAtOnce(t *testing.T) {
	t.Parallel()
	p, file := startNode(t, "--store", "memory", "--drain-timeout", "1h")
	var d net.Dialer
	c, err := d.DialContext(t.Context(), "tcp", file.HTTP)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	body := "POST /quern.v1.CounterService/Add HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 100\r\nExpect: 100-continue\r\n\r\n"
	if _, err := fmt.Fprint(c, body); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(c).ReadString('\n'); err != nil || !strings.Contains(line, "100") {
		t.Fatalf("%q %v", line, err) // the request has started, and the request's body never arrives
	}
	if err := p.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := p.Until(t.Context(), func() bool { return strings.Contains(p.Stderr(), "node is stopping") }); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	defer close(ended)
	go func() { // keep signaling, because the node ignores a signal that follows the first signal too closely
		again := time.NewTicker(100 * time.Millisecond)
		defer again.Stop()
		for {
			select {
			case <-ended:
				return
			case <-again.C:
				_ = p.Signal(syscall.SIGTERM)
			}
		}
	}()
	if code, err := p.Wait(t.Context()); code != 1 || err != nil || !strings.Contains(p.Stderr(), "second signal") {
		t.Errorf("exit code %d, %v:\n%s", code, err, p.Stderr())
	}
}

func TestProcessSaysWhatIsWrong(t *testing.T) {
	t.Parallel()
	var lc net.ListenConfig
	busy, err := lc.Listen(t.Context(), "tcp", freeport.Addr(t)) // the port stays free after the listener is closed
	if err != nil {
		t.Fatal(err)
	}
	free := busy.Addr().String()
	foreign := t.TempDir()
	if err := os.WriteFile(filepath.Join(foreign, "photo.jpg"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		args, says string
		code       int
	}{
		{"serve --store memory --http 127.0.0.1:0 --listen " + free, "address already in use", 1},
		{"serve --listen 127.0.0.1:0 --http 127.0.0.1:0 --data " + foreign, "photo.jpg", 1},
		{"serve --listen 127.0.0.1:0 --http 127.0.0.1:0 --data /proc/none", "/proc/none", 1},
		{"serve --shards 3", "--shards 3", 2},
	} {
		p := program(t, strings.Fields(tt.args)...)
		_ = p.Run() // the exit code is checked below
		if code := p.ProcessState.ExitCode(); code != tt.code || !strings.Contains(p.stderr.String(), tt.says) ||
			strings.Contains(p.stderr.String(), "goroutine") || p.stdout.Len() != 0 {
			t.Errorf("%s: exit code %d\n%s%s", tt.args, code, &p.stdout, &p.stderr)
		}
	}
	if err := busy.Close(); err != nil {
		t.Fatal(err)
	}
	p := program(t, "counter", "get", "k", "--addr", free)
	_ = p.Run() // the exit code is checked below
	if code := p.ProcessState.ExitCode(); code != exitUnreachable || !strings.Contains(p.stderr.String(), free) {
		t.Errorf("exit code %d\n%s", code, &p.stderr)
	}
}

// A failed start must not leave a data directory behind, because the settings stored there would
// constrain the next start.
func TestRefusedStartLeavesNoDirectory(t *testing.T) {
	t.Parallel()
	var lc net.ListenConfig
	busy, err := lc.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	for _, args := range []string{
		"--store embedded --shards 64 --http 127.0.0.1:0 --listen " + busy.Addr().String(),
		"--store embedded --shards 64 --listen 127.0.0.1:0 --http " + busy.Addr().String(),
		"--store embedded --node a\u00e4",
		"--store memory --http 127.0.0.1:0 --listen " + busy.Addr().String(),
		"--store memory --consul 127.0.0.1:1 --cluster A",
		"--store postgres://127.0.0.1:1/none?connect_timeout=nonsense",
	} {
		root := t.TempDir()
		p := program(t, append([]string{"serve", "--data", filepath.Join(root, "new", "data")}, strings.Fields(args)...)...)
		_ = p.Run() // the exit code is checked below
		if entries, err := os.ReadDir(root); err != nil || len(entries) != 0 || p.ProcessState.ExitCode() == 0 {
			t.Errorf("%s: left %v, %v: exit code %d\n%s", args, entries, err, p.ProcessState.ExitCode(), &p.stderr)
		}
	}
}
