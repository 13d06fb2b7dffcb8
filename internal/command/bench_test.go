package command

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/internal/command/serving"
)

// TestBenchOfAMethod calls methods of a struct kind and of a protobuf kind on a real node.
func TestBenchOfAMethod(t *testing.T) {
	n := openPurses(t, quern.Config{Store: quern.StoreMemory, Shards: 2, Kinds: bench.Kinds()})
	load := func(call, request string, more ...string) (code int, output string) {
		var out strings.Builder
		args := append(strings.Fields("bench run --duration 10ms --keys 1 --prefix k --concurrency 2 --pipeline 3 --call "+call), "--target", n.GRPCAddr(), "--request", request)
		return Run(t.Context(), append(args, more...), &out, &out), out.String()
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
		{"Bench/Get", `"{{int 1 9}}"`, exitDone, "0 errors, 0 unknown"},
		{"Purse/Get", `{}`, exitDone, "0 errors, 0 unknown"},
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

// TestBenchOfAMixInAProgram uses a protobuf kind, and a limit that no run can keep.
func TestBenchOfAMixInAProgram(t *testing.T) {
	var out strings.Builder
	args := strings.Fields(`shop bench run --target embedded --duration 10ms --keys 1 --concurrency 1 --pipeline 500 --json --max-p99 1ns
		--idempotency-keys --call Bench/Get --weight 3 --request "0" --call Bench/Add --request "2"`)
	code := RunProgram(t.Context(), &serving.Command{Kinds: bench.Kinds()}, args, &out, &out)
	var r bench.Result
	if err := json.Unmarshal([]byte(out.String()), &r); err != nil || code != exitFailed || len(r.Calls) != 2 || len(r.Exceeded) != 2 {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	get, add := r.Calls[0], r.Calls[1]
	if get.Weight != 3 || add.Request != `"2"` || add.Ops == 0 || get.Ops < add.Ops || r.Errors+r.Unknown > 0 {
		t.Error(&out)
	}
}
