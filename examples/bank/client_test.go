//go:build system

package main

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestPython runs client.py and stream.py with stubs that Python's gRPC tools generate.
func TestPython(t *testing.T) {
	t.Parallel()
	const service = "grpcio"
	python, err := filepath.Abs("../../.tools/grpcio/python")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(python); err != nil {
		testservice.Lacking(t, service, "make grpcio fetches it: "+err.Error())
	}
	stubs := t.TempDir()
	var environ []string
	run := func(args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), python, args...)
		cmd.Env = append(append(os.Environ(), "PYTHONPATH="+stubs, "PYTHONDONTWRITEBYTECODE=1"), environ...)
		out, err := cmd.CombinedOutput()
		if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(out))
	}
	testservice.Used(t, service, run("-c", "import grpc; print(grpc.__version__)"))
	generate := []string{"-m", "grpc_tools.protoc", "-I.", "-I" + stubs, "--python_out=" + stubs, "--grpc_python_out=" + stubs, "bank.proto"}
	if err := os.MkdirAll(filepath.Join(stubs, "quern/v1"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"quern/v1/grain.proto", "quern/v1/counter.proto", "quern/v1/guard.proto"} {
		text, err := os.ReadFile(filepath.Join("../../proto", name))
		if err != nil {
			t.Fatal(err)
		}
		text = bytes.ReplaceAll(text, []byte("  optional "), nil) // Debian's tools predate that keyword
		generate = append(generate, testcert.Replace(t, filepath.Join(stubs, name), text))
	}
	if said := run(generate...); said != "" {
		t.Fatal(said)
	}

	node := open(t, quern.Config{Store: quern.StoreMemory})
	for _, call := range []struct{ cents, order, want string }{
		{"100", "order-17", "100"},
		{"100", "order-17", "100"}, // a retry
		{"-30", "order-18", "70"},
		{"-71", "order-19", "FAILED_PRECONDITION: balance is 70 cents"},
	} {
		if got := run("client.py", node.GRPCAddr(), "alice", call.cents, call.order); got != call.want {
			t.Errorf("%s: got %q, want %q", call.order, got, call.want)
		}
	}
	for range 2 { // the second run is a retry
		got := slices.Sorted(strings.SplitSeq(run("stream.py", node.GRPCAddr(), "bonus-1", "alice", "bob"), "\n"))
		if want := []string{"alice 170", "bob 100"}; !slices.Equal(got, want) {
			t.Errorf("stream.py printed %q, want %q", got, want)
		}
	}
	// Repeat the test with TLS and access control.
	dir := t.TempDir()
	authority := testcert.New(t, "test")
	cert, key := authority.Issue(t, "127.0.0.1").Write(t, dir, "node")
	environ = []string{"QUERN_TLS_CA=" + testcert.Replace(t, filepath.Join(dir, "ca.crt"), authority.PEM)}
	sum := sha256.Sum256([]byte("token-of-ann"))
	users := fmt.Sprintf("enforce: true\nusers: {ann: {secrets: ['sha256:%x'], rights: [write bank.v1.Account ann]}}", sum)
	node = open(t, quern.Config{
		Store: quern.StoreMemory, TLSCert: cert, TLSKey: key, Access: testcert.Replace(t, filepath.Join(dir, "access.yaml"), []byte(users)),
	})
	if got := run("client.py", node.GRPCAddr(), "ann", "5", "order-1"); got != "UNAUTHENTICATED: write bank.v1.Account ann" {
		t.Errorf("without a token: %q", got)
	}
	environ = append(environ, "QUERN_TOKEN=token-of-ann")
	for account, want := range map[string]string{"ann": "5", "alice": "PERMISSION_DENIED: write bank.v1.Account alice"} {
		if got := run("client.py", node.GRPCAddr(), account, "5", "order-1"); got != want {
			t.Errorf("%s's account: %q, want %q", account, got, want)
		}
	}
}
