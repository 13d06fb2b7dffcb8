package main

import (
	"encoding/json"
	"strings"
	"syscall"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/client"
)

// TestBenchOfGrains checks that the grain workload runs on an embedded node, which serves the kind
// that the workload calls. On a node that lacks that kind, the workload must fail.
func TestBenchOfGrains(t *testing.T) {
	clearEnv(t)
	_, file := startNode(t, "--store", "memory")
	for target, want := range map[string]struct {
		code int
		says string
	}{
		embeddedTarget: {exitDone, "lost 0 doubled 0\n"},
		file.GRPC:      {exitFailed, "quern: UNKNOWN_KIND: the target lacks the kind Bench"},
	} {
		p := program(t, strings.Fields("bench run --workload grain --duration 1s --keys 10 --concurrency 2 --target "+target)...)
		_ = p.Run() // the exit code is checked below
		if code, said := p.ProcessState.ExitCode(), p.stdout.String()+p.stderr.String(); code != want.code || !strings.Contains(said, want.says) {
			t.Errorf("%s: exit code %d: %s", target, code, said)
		}
	}
}

// TestBenchOfAMethod calls methods of a struct kind and of a protobuf kind on a real node.
func TestBenchOfAMethod(t *testing.T) {
	clearEnv(t)
	n := openPurses(t, quern.Config{Store: quern.StoreMemory, Shards: 2, Kinds: bench.Kinds()})
	load := func(call, request string, more ...string) (code int, output string) {
		var out strings.Builder
		args := append(strings.Fields("bench run --duration 10ms --keys 1 --prefix k --concurrency 2 --pipeline 3 --call "+call), "--target", n.GRPCAddr(), "--request", request)
		return run(t.Context(), append(args, more...), &out, &out), out.String()
	}
	code, output := load("Purse/Take", "{{int 2 3}}", "--json")
	var r bench.Result
	if err := json.Unmarshal([]byte(output), &r); err != nil || code != exitDone {
		t.Fatalf("exit code %d: %s", code, output)
	}
	calls := r.Ops + 1 // one call precedes the load
	if p, err := purseGet.Call(t.Context(), n, "k0", struct{}{}); err != nil || p.Payments != calls || p.Cents < 2*calls || p.Cents > 3*calls {
		t.Errorf("after %d calls, the purse is %+v: %v", calls, p, err)
	}
	for _, c := range []struct {
		call, request string
		code          int
		says          string
	}{
		{"Bench/Add", `"{{int 1 9}}"`, exitDone, "0 errors, 0 unknown"},
		{"Purse/Get", `{}`, exitDone, "0 errors, 0 unknown\nnot checked"},
		{"Purse/Pay", `{"To": "{{anykey}}", "Cent": 1}`, exitFailed, `"Cent"`},
		{"Bench/Add", `"{{text 20}}"`, exitFailed, "INVALID_FIELD: the request of Bench/Add"},
		{"Purse/Steal", `{}`, exitFailed, "UNKNOWN_METHOD"},
		{"Wallet/Pay", `{}`, exitFailed, "UNKNOWN_KIND"},
	} {
		code, output := load(c.call, c.request)
		if code != c.code || !strings.Contains(output, c.says) || strings.HasPrefix(output, "rate ") != (code == exitDone) {
			t.Errorf("%s %s: want exit code %d and %q, got %d:\n%s", c.call, c.request, c.code, c.says, code, output)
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
	clearEnv(t)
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
