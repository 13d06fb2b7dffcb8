//go:build system

package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestPython runs client.py with stubs that Python's gRPC tools generate.
func TestPython(t *testing.T) {
	t.Parallel()
	const service, python = "grpcio", "../../.tools/grpcio/python"
	if _, err := os.Stat(python); err != nil {
		testservice.Lacking(t, service, "make grpcio fetches it: "+err.Error())
	}
	stubs := t.TempDir()
	run := func(args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), python, args...)
		cmd.Env = append(os.Environ(), "PYTHONPATH="+stubs, "PYTHONDONTWRITEBYTECODE=1")
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		check(t, err)
		return strings.TrimSpace(string(out))
	}
	testservice.Used(t, service, run("-c", "import grpc; print(grpc.__version__)"))
	run("-m", "grpc_tools.protoc", "-I.", "--python_out="+stubs, "--grpc_python_out="+stubs, "depot.proto")
	if got := run("client.py", open(t, quern.Config{}).GRPCAddr()); got != "10" {
		t.Errorf("client.py printed %q, want 10", got)
	}
}
