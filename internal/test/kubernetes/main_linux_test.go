//go:build long

package kubernetes

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const (
	root            = "../../../"
	starter         = root + "internal/command/starter/"
	manifest        = starter + "kubernetes.yaml"
	restoreManifest = root + "deploy/kubernetes-restore.yaml"
	page            = root + "docs/reference/kubernetes.md"

	patience = 4 * time.Minute
)

func TestMain(m *testing.M) {
	if clusterproc.Entered() {
		if err := clusterproc.Begin(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	} else if code, err := clusterproc.Enter(); err == nil {
		os.Exit(code)
	}
	os.Exit(m.Run())
}

func BenchmarkLimits(b *testing.B) { figure.Measure(b, "TestPods") }

func needNamespaces(t *testing.T) {
	t.Helper()
	if !clusterproc.Entered() {
		testservice.Impossible(t, "a network namespace", "the tests use fixed ports")
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}

func write(t *testing.T, path, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(text), 0o644))
}

// find returns the path of a program that the make target of the given name fetches.
func find(t *testing.T, program, target string) string {
	t.Helper()
	path, err := nodeproc.Find(program, target)
	if err != nil {
		testservice.Lacking(t, program, err.Error()+"; run make "+target)
	}
	return path
}

// output runs a command, which must succeed.
func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
	return strings.TrimSpace(string(out))
}

// supervise kills a process at the end of the test, and shows the end of its output if the test has failed.
func supervise(t *testing.T, name string, p *nodeproc.Process) {
	t.Helper()
	t.Cleanup(func() {
		p.Kill()
		if said := p.Stdout() + p.Stderr(); t.Failed() {
			t.Logf("%s:\n%s", name, said[max(0, len(said)-8000):])
		}
	})
}

// await repeats a check until it succeeds. The checks are too costly for package poll.
func await(t *testing.T, what string, check func() error) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s: %v", what, err)
		}
		time.Sleep(250 * time.Millisecond)
	}
}
