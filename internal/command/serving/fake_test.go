package serving

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/quern-io/quern"
)

// A fake is a node that is told to stop as soon as it has started.
type fake struct {
	cfg   quern.Config // the configuration with which the node was opened
	drain func(ctx context.Context) error
}

func (*fake) Name() string     { return "n1" }
func (*fake) GRPCAddr() string { return "127.0.0.1:1" }
func (*fake) HTTPAddr() string { return "127.0.0.1:2" }

func (f *fake) Close(ctx context.Context) error {
	if f.drain != nil {
		return f.drain(ctx)
	}
	return nil
}

// ran is the result of running a program.
type ran struct {
	code           int
	stdout, stderr string
}

// try runs a program with the given arguments, with f as its node.
func (f *fake) try(t *testing.T, args ...string) ran {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var stdout, stderr bytes.Buffer
	command := &Command{opened: func(_ context.Context, cfg quern.Config) (node, error) {
		f.cfg = cfg
		cancel()
		return f, nil
	}}
	code := Run(ctx, command, append([]string{"/bin/program"}, args...), &stdout, &stderr)
	return ran{code, stdout.String(), stderr.String()}
}

func newFake() *fake { return new(fake) }

// clearEnv unsets Quern's environment variables for the duration of the test.
func clearEnv(t *testing.T) {
	t.Helper()
	for _, entry := range os.Environ() {
		if name, value, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "QUERN_") {
			t.Setenv(name, value) // restores the variable after the test
			if err := os.Unsetenv(name); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func (r ran) String() string {
	return fmt.Sprintf("exit code %d\nstdout: %sstderr: %s", r.code, r.stdout, r.stderr)
}
