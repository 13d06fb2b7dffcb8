// Package nodeproc runs the quern binary as a separate process, for tests and benchmarks that need
// to kill a node, freeze it or fill its disk.
package nodeproc

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/test/rig/tier"
)

// maxPause is the longest interval between two readiness checks.
const maxPause = 20 * time.Millisecond

// built is the path of a prebuilt binary that several test packages share. The binary was built
// with the same flags as the tests. If the path is empty, each package builds its own binary.
var built = os.Getenv("QUERN_TEST_BINARY")

// Build builds the quern binary in the given directory and returns the binary's path. If a
// suitable prebuilt binary exists, Build returns that path instead. The binary uses the race
// detector if the argument race is true and the caller itself was built with the race detector.
// Build runs the go command, so the working directory must be inside the module.
func Build(ctx context.Context, folder string, race bool, tags ...string) (string, error) {
	race = race && tier.Race
	if (race || !tier.Race) && len(tags) == 0 && built != "" {
		return built, nil
	}
	binary := filepath.Join(folder, "quern")
	args := []string{"build", "-buildvcs=false", "-o", binary}
	if race {
		args = append(args, "-race")
	}
	args = append(args, "-tags="+strings.Join(tags, ","), "github.com/quern-io/quern/cmd/quern")
	out, err := exec.CommandContext(ctx, "go", args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("nodeproc: build: %w\n%s", err, out)
	}
	return binary, nil
}

// Process is a started program whose output is captured. The methods of a Process may be called
// concurrently.
type Process struct {
	*Life

	data   string
	stdout output
	stderr output
}

// Start starts a binary with the given arguments. Start does not wait for the program to become
// ready, so the caller can kill the program during startup.
func Start(binary string, args ...string) (*Process, error) {
	return Run(exec.Command(binary, args...), "")
}

// Run is like [Start], but takes a command. If the command runs a node, for example a node with
// user-defined kinds, the argument data must be the node's data directory.
func Run(cmd *exec.Cmd, data string) (*Process, error) {
	p := &Process{data: data}
	// The Makefile sets GOGC for the compiler. It would keep a node from tuning its garbage collector.
	cmd.Env = slices.DeleteFunc(cmd.Environ(), func(kv string) bool { return strings.HasPrefix(kv, "GOGC=") })
	cmd.Stdout, cmd.Stderr = &p.stdout, &p.stderr
	// Do not let a child process that inherited the pipes block Wait.
	cmd.WaitDelay = time.Second
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("nodeproc: %w", err)
	}
	p.Life = Live(cmd, p.Stderr)
	return p, nil
}

// Serve starts "quern serve" with a data directory and additional arguments.
func Serve(binary, data string, args ...string) (*Process, error) {
	return Run(exec.Command(binary, append([]string{"serve", "--data", data}, args...)...), data)
}

// Node is the content of node.json, which a running node writes to its data directory.
type Node struct {
	Node string `json:"node"`
	GRPC string `json:"grpc"`
	HTTP string `json:"http"`
	PID  int    `json:"pid"`
}

// ErrExited is returned by the methods Ready and Until if the process exits before it is ready.
var ErrExited = errors.New("nodeproc: the process exited")

// Ready waits until the node accepts calls. Ready ignores a node.json that another process left
// behind.
func (p *Process) Ready(ctx context.Context) (n Node, err error) {
	started := p.Until(ctx, func() bool {
		content, missing := os.ReadFile(filepath.Join(p.data, "node.json"))
		if missing != nil {
			return false
		}
		if err = json.Unmarshal(content, &n); err != nil {
			err = fmt.Errorf("nodeproc: node.json: %w", err)
		}
		return err != nil || n.PID == p.PID()
	})
	if err = errors.Join(started, err); err != nil {
		return Node{}, err
	}
	return n, nil
}

// Stdout returns the process's standard output so far.
func (p *Process) Stdout() string { return p.stdout.String() }

// Stderr returns the process's standard error so far.
func (p *Process) Stderr() string { return p.stderr.String() }

// output is a buffer that is safe for concurrent use.
type output struct {
	mu sync.Mutex
	b  bytes.Buffer // guarded by mu
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.b.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.b.String()
}
