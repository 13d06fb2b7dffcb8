//go:build system

package command

import (
	"encoding/json"
	"strings"
	"syscall"
	"testing"

	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/client"
)

// TestBenchOfGrains checks that the grain workload runs on an embedded node, which serves the kind
// that the workload calls. On a node that lacks that kind, the workload must fail.
func TestBenchOfGrains(t *testing.T) {
	_, file := startNode(t, "--store", "memory")
	for target, want := range map[string]struct {
		code int
		says string
	}{
		bench.Embedded: {exitDone, "lost 0 doubled 0\n"},
		file.GRPC:      {exitFailed, "quern: UNKNOWN_KIND: the target lacks the kind Bench"},
	} {
		p := program(t, strings.Fields("bench run --workload grain --duration 1s --keys 10 --concurrency 2 --target "+target)...)
		_ = p.Run() // the exit code is checked below
		if code, said := p.ProcessState.ExitCode(), p.stdout.String()+p.stderr.String(); code != want.code || !strings.Contains(said, want.says) {
			t.Errorf("%s: exit code %d: %s", target, code, said)
		}
	}
}

// await waits until a counter is above 0, which shows that the load has started.
func await(t *testing.T, addr, key string) {
	t.Helper()
	c, err := client.Dial(t.Context(), addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for v := int64(0); v == 0; {
		if v, err = c.Counter(key).Get(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

// TestSignalEndsTheLoad checks that an interrupted benchmark still verifies and reports its
// operations.
func TestSignalEndsTheLoad(t *testing.T) {
	_, file := startNode(t, "--store", "memory")
	args := "bench run --duration 1h --keys 10 --concurrency 8 --clients 2 --connections 2 --processes 2 --prefix s --json --target " + file.GRPC
	p := program(t, strings.Fields(args)...)
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	await(t, file.GRPC, "s0")
	if err := p.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	if code := p.end(t); code != 0 {
		t.Errorf("exit code %d: %s%s", code, &p.stdout, &p.stderr)
	}
	var r bench.Result
	if err := json.Unmarshal(p.stdout.Bytes(), &r); err != nil {
		t.Fatal(err)
	}
	if !r.OK() || !r.Interrupted || r.Processes != 1 || r.Clients != 2 || r.Connections != 8 || r.Acked == 0 || r.Unknown != 0 || r.TargetCPUSeconds == 0 || r.TargetRSSBytes == 0 {
		t.Errorf("%s", &p.stdout)
	}
}
