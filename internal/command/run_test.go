package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
)

// noMore is the error with which the fake ends a watch.
const noMore = `{"error":{"code":"resource_exhausted","reason":"OVERLOADED","message":"no more","retryable":true,"outcome":"not_done"}}` + "\n"

// Each command runs against a new fake in which the counter k is 10.
func TestCommands(t *testing.T) {
	for _, tt := range []struct {
		args   string
		code   int
		stdout string
		stderr string // a substring of stderr; if empty, stderr must be empty
	}{
		{"counter add k", 0, "11\n", ""},
		{"counter add k 5", 0, "15\n", ""},
		{"counter add k -5", 0, "5\n", ""},
		{"counter add k +5", 0, "15\n", ""},
		{"counter add k 010", 0, "20\n", ""},
		{"counter add k 0x10", 2, "", `"0x10" is not a 64-bit decimal integer`},
		{"counter add k -5 --min -5", 0, "5\n", ""},
		{"counter add --min -5 k -5", 0, "5\n", ""},
		{"counter --min -5 add k -5", 0, "5\n", ""},
		{"--min -5 counter add k -5", 0, "5\n", ""},
		{"counter add k --min=-5 -5", 0, "5\n", ""},
		{"counter add k -5 --min 6", 1, "", "LIMIT: 5 is out of bounds"},
		{"counter add k -- -5", 0, "5\n", ""},
		{"counter add -- k -5", 0, "5\n", ""},
		{"counter add k 5 --max 12 --saturate", 0, "10\n", "added 0 instead of 5"},
		{"counter add k 5 --max 12 --saturate --json", 0, `{"key":"k","value":10,"applied":0,"text":"10","applied_text":"0"}` + "\n", ""},
		{"counter add k --min 5 --max 4", 2, "", "--min 5: must not be greater than --max 4"},
		{"counter add k --min", 2, "", "--min"},
		{"counter add k --min --json", 2, "{", ""},
		{"counter add -5 -5", 0, "-5\n", ""},
		{"counter add k 9223372036854775808", 2, "", "9223372036854775808"},
		{"counter add k x", 2, "", `"x" is not a 64-bit decimal integer`},
		{"counter add k 1 2", 2, "", "unexpected argument 2"},
		{"counter add k -x", 2, "", "unknown flag -x"},
		{"counter add", 2, "", `expected "<key>`},
		{"counter add k --bogus", 2, "", "unknown flag --bogus\n"},
		{"dev --web", 2, "", "unknown flag --web (flags for the program go after --)"},
		{"lock run k ls -l", 2, "", "flags for the program go after --"},
		{"counter add k --json --id i", 0, `{"key":"k","value":11,"applied":1,"text":"11","applied_text":"1"}` + "\n", ""},
		{"--json counter add k -3", 0, `{"key":"k","value":7,"applied":-3,"text":"7","applied_text":"-3"}` + "\n", ""},
		{"counter get k", 0, "10\n", ""},
		{"counter get absent", 0, "0\n", ""},
		{"counter get -5", 0, "0\n", ""},
		{"counter get -", 0, "0\n", ""},
		{"counter get -- --json", 0, "0\n", ""},
		{"counter get k --json", 0, `{"key":"k","value":10,"applied":0,"text":"10","applied_text":"0","ttl_ms":1}` + "\n", ""},
		{"counter get <&> --json", 0, `{"key":"<&>","value":0,"applied":0,"text":"0","applied_text":"0","ttl_ms":1}` + "\n", ""},
		{"counter set k -1", 0, "-1\n", ""},
		{"counter set k -1 --json", 0, `{"key":"k","value":-1,"applied":-11,"text":"-1","applied_text":"-11"}` + "\n", ""},
		{"counter set k", 2, "", `expected "<n>"`},
		{"counter cas k 10 -2", 0, "-2\n", ""},
		{"counter cas k -1 -2", 1, "10\n", "not swapped: the value is 10, not -1"},
		{"counter cas k -1 -2 --json", 1, `{"key":"k","value":10,"applied":0,"text":"10","applied_text":"0","swapped":false}` + "\n", ""},
		{"counter cas k 10 -2 --json", 0, `{"key":"k","value":-2,"applied":-12,"text":"-2","applied_text":"-12","swapped":true}` + "\n", ""},
		{"counter reset k", 0, "0\n", ""},
		{"counter reset k --json", 0, `{"key":"k","value":0,"applied":-10,"text":"0","applied_text":"-10"}` + "\n", ""},
		{"counter expire k 1h", 0, "10\n", ""},
		{"counter expire k 0", 0, "10\n", ""},
		{"counter expire absent 1h", 0, "0\n", ""},
		{"counter expire k 1h --json", 0, `{"key":"k","value":10,"applied":0,"text":"10","applied_text":"0","found":true}` + "\n", ""},
		{"counter expire k -1s", 2, "", "-1s: must not be negative"},
		{"counter expire k soon", 2, "", `"soon"`},
		{"counter get k --timeout 0s", 2, "", "--timeout 0s"},
		{"counter get k --timeout -1s", 2, "", "--timeout -1s"},
		{"counter get k --timeout x", 2, "", `--timeout: expected duration but got "x"`},
		{"counter get k --addr nowhere", 2, "", `--addr "nowhere"`},
		{"counter get k --addr a:1,b:", 2, "", `"b:" is not HOST:PORT`},
		{"counter watch k", 1, "-3\n0\n", "OVERLOADED: no more"},
		{"counter watch k --json", 1, `{"key":"k","value":-3,"applied":0,"text":"-3","applied_text":"0","found":true,"ttl_ms":1000,"epoch":"1152921504606846976","sequence":1}` + "\n" +
			`{"key":"k","value":0,"applied":0,"text":"0","applied_text":"0","found":false,"ttl_ms":0,"epoch":"1152921504606846976","sequence":2}` + "\n" + noMore, ""},
		{"map watch k", 1, `"a\nb"` + "\n(absent)\n", "OVERLOADED: no more"},
		{"map watch k --json", 1, `{"key":"k","value":"a\nb","version":"1152921504606846976","found":true,"ttl_ms":0,"epoch":"1","sequence":1}` + "\n" +
			`{"key":"k","value":"","version":"0","found":false,"ttl_ms":0,"epoch":"1","sequence":2}` + "\n" + noMore, ""},
		{"lock watch k", 1, "held by o, 2 in all, token 1152921504606846976, 3 waiting\nfree, 0 waiting\n", "OVERLOADED: no more"},
		{"lock watch k --json", 1, `{"key":"k","held":true,"owner":"o","token":"1152921504606846976","ttl_ms":1000,"holds":2,"waiters":3,"epoch":"1","sequence":1}` + "\n" +
			`{"key":"k","held":false,"owner":"","token":"0","ttl_ms":0,"holds":0,"waiters":0,"epoch":"1","sequence":2}` + "\n" + noMore, ""},
		{"counter watch k --timeout 0s", 2, "", "--timeout 0s"},
		{"counter", 2, "", "expected one of"},
		{"cluster status", 0, "store   memory (not durable: data is lost when the process exits)\nshards  256 of 256 owned\n\n" +
			"NODE  ADDR            STATE  SHARDS\nn1    127.0.0.1:7411  ready  256\n", ""},
		{"cluster status --json", 0, `{"cluster":"","store":"memory","durable":false,"nodes":[{"node":"n1","addr":"127.0.0.1:7411",` +
			`"state":"ready","shards":256}],"shards_total":256,"shards_owned":256}` + "\n", ""},
		{"cluster where k", 0, "shard 7 on n1 at 127.0.0.1:7411, epoch 1152921504606846976\n", ""},
		{"cluster where k --json", 0, `{"key":"k","shard":7,"node":"n1","addr":"127.0.0.1:7411","epoch":"1152921504606846976"}` + "\n", ""},
		{"cluster cordon n2", 0, "n2 is cordoned, and accepts no new shards until you run quern cluster uncordon\n", ""},
		{"cluster uncordon n2 --json", 0, `{"node":"n2","state":"ready"}` + "\n", ""},
		{"cluster drain n2", 0, "n2 is draining, and accepts no shards until it restarts or you run quern cluster uncordon\n", ""},
		{"cluster drain n2 --wait", 0, "you may stop n2: it has left the cluster\n", ""},
		{"cluster drain --wait 5m n2 --json", 0, `{"node":"n2","state":"draining","may_stop":true,"stop_reason":"it has left the cluster"}` + "\n", ""},
		{"cluster drain --wait n2", 2, "", `invalid duration "n2"`},
		{"cluster drain", 2, "", `expected "<node>"`},
		{"bench run --workload x", 2, "", `--workload "x": must be one of counter-add`},
		{"bench run --duration 0s", 2, "", "--duration 0s"},
		{"bench run --concurrency -1", 2, "", "--concurrency -1"},
		{"bench run --concurrency 99999999", 2, "", "concurrency 99999999"},
		{"bench run --keys 0", 2, "", "--keys 0"},
		{"bench run --rate 0", 2, "", "--rate 0"},
		{"bench run --rate NaN", 2, "", "--rate NaN"},
		{"bench run --rate -5", 2, "", "--rate -5"},
		{"bench run --dist x", 2, "", `--dist must be one of "uniform","zipf" but got "x"`},
		{"bench run --workload counter-hot --keys 2", 2, "", "the number of keys is 2, but workload counter-hot uses only one key"},
		{"bench run --store memory", 2, "", "--store memory: requires --target embedded"},
		{"bench run --target embedded --store x", 2, "", `--store "x"`},
		{"bench run --target x", 2, "", `--target "x"`},
		{"bench run --pipeline 0", 2, "", "--pipeline 0: must be between 1 and 10000"},
		{"bench run --pipeline -1", 2, "", "--pipeline -1: must be between 1 and 10000"},
		{"bench run --pipeline 10001", 2, "", "--pipeline 10001: must be between 1 and 10000"},
		{"bench run --pipeline 4", 2, "", "pipeline is 4, but the target does not support batches"},
		{"bench run --pipeline 10000 --concurrency 101", 2, "", "101 workers with 10000 operations each"},
		{"bench run --workload counter-columns --keys 999", 2, "", "keys is 999, but workload counter-columns needs at least 1000"},
		{"bench run --connections 0", 2, "", "--connections 0: must be between 1 and 1024"},
		{"bench run --connections 1025", 2, "", "--connections 1025: must be between 1 and 1024"},
		{"bench run --connections 3 --concurrency 2", 2, "", "--concurrency 2: too few workers for 3 connections"},
		{"bench run --connections 2 --target embedded", 2, "", "--connections 2: an embedded target does not use connections"},
		{"bench run --request {}", 2, "", "--request: requires --call"},
		{"bench run --call Cart/Add --workload spawn", 2, "", "--workload spawn: cannot be combined with --call"},
		{"bench run --call Cart/Add --request {{dice}}", 2, "", `request: placeholder "{{dice}}": the name must be`},
		{"bench run --idempotency-keys", 2, "", "--idempotency-keys: requires --call"},
		{"bench run --request 1 --call A/B --call A/C", 2, "", "--request: must follow its --call"},
		{"bench run --call A/B --call A/C --request 1 --request 2", 2, "", "--request: given twice for A/C"},
		{"bench run --call A/B --weight 0", 2, "", "--weight: 0 must be greater than 0"},
		{"bench run --call A/B --rate 1 --call A/C --rate 2", 2, "", "--rate: applies to the whole run"},
		{"bench run --workload map-put --workload map-get", 2, "", "--workload: applies to the whole run"},
		{"bench run --max-errors 1", 2, "", "must be 0 or a percentage"},
		{"bench run --max-errors NaN%", 2, "", "must be between 0 and 100"},
		{"bench run --max-p99 0s", 2, "", "--max-p99 0s: must be greater than 0"},
		{"bench cores --call A/B", 2, "", "quern cannot embed your kinds"},
		{"bench cores --duration 0s", 2, "", "--duration 0s: must be greater than 0"},
		{"bench compare missing missing", 1, "", "missing: no such file"},
		{"completion tcsh", 2, "", `shell "tcsh" must be bash, zsh or fish`},
		{"bench run --clients 0", 2, "", "--clients 0: must be between 1 and 1024"},
		{"bench run --clients 3 --connections 2 --concurrency 5", 2, "", "--concurrency 5: too few workers for 6 connections"},
		{"bench run --clients 2 --target embedded", 2, "", "--clients 2: an embedded target does not use clients"},
		{"bench run --warmup=-1s", 2, "", "--warmup -1s: must not be negative"},
		{"bench run --processes 0", 2, "", "--processes 0: must be between 1 and 64"},
		{"bench run --processes 65", 2, "", "--processes 65: must be between 1 and 64"},
		{"bench run --processes 2 --target embedded", 2, "", "--processes 2: an embedded target runs in one process"},
		{"serve --addr x:1", 2, "", "unknown flag --addr"},
		{"frobnicate", 2, "", "unexpected argument frobnicate"},
	} {
		t.Run(tt.args, func(t *testing.T) {
			got := newFake().try(t, strings.Fields(tt.args)...)
			if got.code != tt.code || !strings.Contains(got.stderr, tt.stderr) || (tt.stderr == "") != (got.stderr == "") {
				t.Errorf("%v", got)
			}
			if got.stdout != tt.stdout && (tt.stdout != "{" || !strings.HasPrefix(got.stdout, "{")) {
				t.Errorf("stdout %q, want %q", got.stdout, tt.stdout)
			}
		})
	}
}

func TestEveryWriteTakesAnID(t *testing.T) {
	for _, args := range []string{"add k", "set k 1", "cas k 10 2", "reset k", "expire k 1h"} {
		f := newFake()
		got := f.try(t, strings.Fields("counter "+args+" --id once")...)
		if got.code != 0 || !slices.Equal(f.ids, []string{"once"}) {
			t.Errorf("%s: ids %v, %v", args, f.ids, got)
		}
	}
}

func TestFailures(t *testing.T) {
	const unknown = "quern: outcome unknown: the command may have been applied\n"
	for _, tt := range []struct {
		err    error
		code   int
		report string
		says   string
	}{
		{failure.New(failure.Overloaded, "full"), 1, `{"code":"resource_exhausted","reason":"OVERLOADED","message":"full","retryable":true,"outcome":"not_done"}`, "quern: OVERLOADED: full\n"},
		{failure.New(failure.OutcomeUnknown, "gone"), 3, `{"code":"unknown","reason":"OUTCOME_UNKNOWN","message":"gone","retryable":false,"outcome":"unknown"}`, "quern: OUTCOME_UNKNOWN: gone\n" + unknown},
		{context.DeadlineExceeded, 3, `{"code":"deadline_exceeded","reason":"DEADLINE_EXCEEDED","message":"timed out","retryable":false,"outcome":"unknown"}`, "quern: timed out\n" + unknown},
		{fmt.Errorf("%w: x:1", client.ErrUnreachable), 4, `{"code":"unavailable","reason":"UNREACHABLE","message":"client: no node can be reached: x:1","retryable":true,"outcome":"not_done"}`, "quern: client: no node can be reached: x:1\n"},
		{failure.Wrap(client.ErrUnreachable, failure.NotOwner, "no node"), 4, `{"code":"unavailable","reason":"UNREACHABLE","message":"quern: NOT_OWNER: no node","retryable":true,"outcome":"not_done"}`, "quern: NOT_OWNER: no node\n"},
		{errors.New("odd"), 1, `{"code":"failed_precondition","reason":"FAILED","message":"odd","retryable":false,"outcome":"not_done"}`, "quern: odd\n"},
	} {
		for _, command := range []string{"counter add k", "counter get k", "counter set k 1", "counter cas k 1 2", "counter reset k", "counter expire k 1s", "cluster status", "cluster where k"} {
			f := newFake()
			f.err = tt.err
			says := tt.says
			if strings.Contains(command, "get") || strings.Contains(command, "cluster") { // these commands do not write
				says = strings.TrimSuffix(says, unknown)
			}
			if got := f.try(t, strings.Fields(command)...); got.code != tt.code || got.stdout != "" || got.stderr != says {
				t.Errorf("%s with %v: %v", command, tt.err, got)
			}
			got := f.try(t, strings.Fields(command+" --json")...)
			if want := `{"error":` + tt.report + "}\n"; got.code != tt.code || got.stdout != want || got.stderr != "" {
				t.Errorf("%s --json with %v: %v", command, tt.err, got)
			}
		}
	}
}

func TestAddressPrecedence(t *testing.T) {
	f := newFake()
	f.try(t, "counter", "get", "k")
	if f.addr != "127.0.0.1:7411" {
		t.Errorf("default %q", f.addr)
	}
	t.Setenv("QUERN_ADDR", "a:1,b:2")
	f.try(t, "counter", "get", "k")
	if f.addr != "a:1,b:2" {
		t.Errorf("environment %q", f.addr)
	}
	f.try(t, "counter", "get", "k", "--addr", "c:3")
	if f.addr != "c:3" {
		t.Errorf("flag %q", f.addr)
	}
}

func TestHelpAndVersion(t *testing.T) {
	for _, args := range []string{"", "--help", "-h", "serve --help", "counter --help", "map put --help", "counter add --help", "counter add -h k", "bench run --help"} {
		if got := newFake().try(t, strings.Fields(args)...); got.code != 0 || !strings.HasPrefix(got.stdout, "Usage: quern") || got.stderr != "" {
			t.Errorf("%s: %v", args, got)
		}
	}
	for _, args := range []string{"version", "--version"} {
		if got := newFake().try(t, args); got.code != 0 || !strings.HasPrefix(got.stdout, "quern ") || strings.Count(got.stdout, "\n") != 1 || got.stderr != "" {
			t.Errorf("%s: %v", args, got)
		}
	}
	got := newFake().try(t, "version", "--json")
	var b build
	if err := json.Unmarshal([]byte(got.stdout), &b); err != nil || b.Go == "" || b.Version == "" {
		t.Errorf("%v: %v", err, got)
	}
}

func TestHelpCommand(t *testing.T) {
	for _, command := range []string{"", "lock", "lock run", "counter add", "serve"} {
		want := newFake().try(t, append(strings.Fields(command), "--help")...)
		if got := newFake().try(t, strings.Fields("help "+command)...); got != want || want.code != 0 || !strings.HasPrefix(got.stdout, "Usage: quern") {
			t.Errorf("help %s: %v\nwant %v", command, got, want)
		}
	}
	for _, command := range []string{"frobnicate", "lock frobnicate"} {
		if got := newFake().try(t, strings.Fields("help "+command)...); got.code != exitUsage || got.stdout != "" || !strings.Contains(got.stderr, "unexpected argument frobnicate") {
			t.Errorf("help %s: %v", command, got)
		}
	}
}

// A flag name must take a value either in all commands or in none. The function named "arrange"
// relies on this rule, because it does not know which command a flag belongs to.
func TestAFlagTakesAValueInAllCommandsOrInNone(t *testing.T) {
	parser, err := kong.New(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	kinds := map[string]bool{}
	var walk func(*kong.Node)
	walk = func(n *kong.Node) {
		for _, f := range n.Flags {
			if kind, ok := kinds[f.Name]; ok && kind != f.IsBool() {
				t.Errorf("--%s takes a value in some commands only", f.Name)
			}
			kinds[f.Name] = f.IsBool()
			if f.Short >= '0' && f.Short <= '9' {
				t.Errorf("-%c is a number", f.Short)
			}
		}
		for _, c := range n.Children {
			walk(c)
		}
	}
	walk(parser.Model.Node)
}

// TestOtherCommandsAreOmitted checks that the parser of a command line has only the line's command,
// and describes it as the whole grammar does.
func TestOtherCommandsAreOmitted(t *testing.T) {
	var help strings.Builder
	a := &app{stdout: &help, stderr: &help}
	whole, err := a.parser(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	whole.Exit = func(int) {}
	for _, command := range whole.Model.Leaves(true) {
		args := strings.Fields(command.Path() + " --help")
		p, err := a.parser(t.Context(), otherCommands(args))
		if err != nil {
			t.Fatal(err)
		}
		if n := len(p.Model.Leaves(true)); n != 1 {
			t.Errorf("%v: the parser has %d commands, want 1", args, n)
		}
		help.Reset()
		_, _ = whole.Parse(args) // prints the help before it misses any arguments
		if got := newFake().try(t, args...); got.stdout != help.String() {
			t.Errorf("%v: %v\nwant %s", args, got, &help)
		}
	}
}

func TestArrange(t *testing.T) {
	parser, err := kong.New(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	for in, want := range map[string]string{
		"":                             "",
		"counter":                      "counter",
		"counter add k":                "counter add -- k",
		"counter add counter":          "counter add -- counter",
		"counter add k -5 --min -5":    "counter add --min=-5 -- k -5",
		"counter add k -.5 --min -.5":  "counter add --min=-.5 -- k -.5",
		"counter add --json k -- --id": "counter add --json -- k --id",
		"counter add --id -- k":        "counter add --id -- k",
		"counter add --id a --id b k":  "counter add --id=a --id=b -- k",
		"counter --bogus add k":        "counter add --bogus -- k",
	} {
		if got, _ := arrange(parser.Model.Node, strings.Fields(in)); strings.Join(got, " ") != want {
			t.Errorf("%q: %q, want %q", in, got, want)
		}
	}
}

func TestBenchRun(t *testing.T) {
	dir := t.TempDir()
	// The workload ends when it has used its keys, so the result does not depend on the time.
	got := newFake().try(t, strings.Fields("bench run --workload spawn --duration 1m --concurrency 2 --keys 5 --rate 1000 --out "+dir)...)
	lines := strings.Split(strings.TrimSpace(got.stdout), "\n")
	var acked, applied int
	last := lines[len(lines)-1]
	if n, err := fmt.Sscanf(last, "acked %d applied %d lost 0 doubled 0", &acked, &applied); n != 2 || err != nil || acked == 0 || acked != applied || got.code != 0 {
		t.Errorf("%v", got)
	}
	for _, name := range []string{"result.json", "latency.hgrm", "series.csv", "report.html"} {
		if _, err := os.Stat(dir + "/" + name); err != nil {
			t.Error(err)
		}
	}
	if got = newFake().try(t, "bench", "compare", dir, dir+"/result.json", "--json"); got.code != 0 || !strings.HasPrefix(got.stdout, `{"changes":[{"name":"ops_per_sec","before":`) {
		t.Errorf("bench compare: %v", got)
	}
	got = newFake().try(t, strings.Fields("bench run --duration 1m --json --target embedded --workload spawn --keys 3")...)
	var result map[string]any
	if err := json.Unmarshal([]byte(got.stdout), &result); err != nil || got.code != 0 || got.stderr != "" {
		t.Fatalf("%v: %v", err, got)
	}
	if want := []any{"embedded", "memory", 3.0, 3.0}; !reflect.DeepEqual([]any{result["target"], result["store"], result["ops"], result["acked"]}, want) {
		t.Errorf("%v", got)
	}
}

func TestBenchRunFailsIfNothingWasDone(t *testing.T) {
	f := newFake()
	f.values["p0"] = 1
	got := f.try(t, strings.Fields("bench run --duration 50ms --workload spawn --prefix p --json")...)
	if got.code != 1 || !strings.Contains(got.stdout, `{"error":`) || !strings.Contains(got.stdout, "p0 is 1") {
		t.Errorf("%v", got)
	}
}
