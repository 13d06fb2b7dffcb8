package command

import (
	"bytes"
	"context"
	"strings"
	"syscall"
	"testing"

	"github.com/quern-io/quern/client"
)

// full is a writer that always fails.
type full struct{ err error }

func (f full) Write([]byte) (int, error) { return 0, f.err }

func TestOutputThatCannotBeWritten(t *testing.T) {
	for args, code := range map[string]int{
		"version": 1, "version --json": 1, "--version": 1, "--help": 1, "help lock": 1,
		"counter get k": 1, "counter get k --json": 1, "counter watch k": 1, "map watch k --json": 1, "lock watch k": 1,
		"cluster status": 1, "cluster status --json": 1, "cluster where k": 1,
		"bench run --duration 10ms --keys 5 --target embedded": 1,
		"counter add k": 3, "counter set k 1 --json": 3, "counter reset k": 3, // these writes were applied
		"counter cas k 1 2": 1, "counter bogus --json": 2,
	} {
		for err, want := range map[error]int{syscall.ENOSPC: code, syscall.EPIPE: exitSignal + int(syscall.SIGPIPE)} {
			var stderr bytes.Buffer
			f := newFake()
			a := &app{stdout: full{err}, stderr: &stderr}
			a.dial = func(context.Context, string, client.Options) (connection, error) { return fakeConnection{f}, nil }
			if got := a.run(t.Context(), strings.Fields(args)); got != want {
				t.Errorf("%s with %v: exit code %d, want %d\n%s", args, err, got, want, &stderr)
			}
			said := 1 // how often the error is printed
			if want != code {
				said = 0
			}
			if strings.Count(stderr.String(), err.Error()) != said {
				t.Errorf("%s with %v: stderr %q", args, err, &stderr)
			}
		}
	}
}

// The command "map get --raw" prints exactly the bytes that were put.
func TestMapGetRaw(t *testing.T) {
	try := onNode(t)
	for _, value := range []string{"", "text", "a line\n", "\xff\x00\n"} {
		if got := try(value, "map", "put", "k", "-"); got.code != 0 {
			t.Fatalf("%v", got)
		}
		if got := try("", "map", "get", "k", "--raw"); got.code != 0 || got.stdout != value || got.stderr != "" {
			t.Errorf("%q: %v", value, got)
		}
	}
	if got := try("", "map", "get", "absent", "--raw"); got.code != exitFailed || got.stdout != "" {
		t.Errorf("%v", got)
	}
	if got := try("", "map", "get", "k", "--raw", "--json"); got.code != exitUsage {
		t.Errorf("%v", got)
	}
	if got := try("", "map", "put", "k", "v", "--ttl", "1h"); got.code != 0 {
		t.Fatalf("%v", got)
	}
	if got := try("", "map", "get", "k", "--json"); !strings.Contains(got.stdout, `"ttl_ms":3`) {
		t.Errorf("%v", got)
	}
}

// TestTerminalGetsWholeCharacters writes one byte at a time, because a buffered writer may split a
// multi-byte character across two writes.
func TestTerminalGetsWholeCharacters(t *testing.T) {
	t.Parallel()
	var shown strings.Builder
	o := &output{Writer: &shown, terminal: true}
	for _, c := range []byte("ä😀\u009b\xc2\n") {
		if _, err := o.Write([]byte{c}); err != nil {
			t.Fatal(err)
		}
	}
	if want := `ä😀\u009b\xc2` + "\n"; shown.String() != want {
		t.Errorf("got %q, want %q", &shown, want)
	}
}
