package command

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// notUTF8 is a name in Latin-1.
const notUTF8 = "caf\xe9"

func TestArgumentsAreBytes(t *testing.T) {
	try := onNode(t)
	if got := try("", "map", "put", "k", notUTF8); got.code != 0 {
		t.Fatalf("%v", got)
	}
	if got := try("", "map", "get", "k"); got.stdout != notUTF8 {
		t.Errorf("map get: %v", got)
	}
	out := filepath.Join(t.TempDir(), notUTF8)
	if got := newFake().try(t, strings.Fields("bench run --duration 10ms --keys 5 --target embedded --out "+out)...); got.code != 0 {
		t.Errorf("bench run: %v", got)
	}
	if _, err := os.Stat(filepath.Join(out, "result.json")); err != nil {
		t.Error(err)
	}
}

// If an argument must be UTF-8 but is not, the command rejects the argument instead of altering
// its bytes, and the error names the argument. A flag with an empty value, as produced by an unset
// shell variable, must not silently change what a command does.
func TestWhatCannotNameAnything(t *testing.T) {
	for args, name := range map[string]string{
		"counter add X":                          "<key>",
		"counter get X":                          "<key>",
		"counter watch X":                        "<key>",
		"counter add k --id X":                   "--id",
		"counter add k --guard X:1":              "--guard",
		"map get X":                              "<key>",
		"map put X v":                            "<key>",
		"lock acquire X --owner o":               "<key>",
		"lock acquire k --owner X":               "--owner",
		"lock release k --owner X":               "--owner",
		"lock force-release k --reason X":        "--reason",
		"lock run X -- true":                     "<key>",
		"cluster where X":                        "<key>",
		"bench run --target embedded --prefix X": "--prefix",
	} {
		for value, says := range map[string]string{"": "", notUTF8: `"caf\xe9" is not UTF-8`} {
			if value == "" && name == "<key>" {
				continue // the node rejects an empty key
			}
			words := strings.Fields(args)
			for i := range words {
				words[i] = strings.ReplaceAll(words[i], "X", value)
			}
			got := newFake().try(t, words...)
			if got.code != exitUsage || !strings.Contains(got.stderr, name) || !strings.Contains(got.stderr, says) {
				t.Errorf("%q: %v", words, got)
			}
		}
	}
}

func TestEmptyArguments(t *testing.T) {
	for _, tt := range []struct {
		args, says string // in args, an underscore stands for an empty argument
		code       int
	}{
		{"counter add -1", "missing <key> before -1", exitUsage},
		{"counter add -- -1", "", 0},
		{"counter add -1 1", "", 0},
		{"counter add 1", "", 0},
		{"counter add k _", `"" is not a 64-bit decimal integer`, exitUsage},
		{"counter add k --min _", "--min: must not be empty", exitUsage},
		{"map put k v --if-version _", "--if-version: must not be empty", exitUsage},
		{"counter get k --addr _", "--addr: must not be empty", exitUsage},
		{"bench run --target embedded --out _", "--out: must not be empty", exitUsage},
		{"bench run --target embedded --store=", "--store: must not be empty", exitUsage},
		{"lock run -- backup /data", "missing <key> before --", exitUsage},
		{"lock run k -- _ /data", "<cmd>: must not be empty", exitNotFound},
		{"lock run -- k -- no-such-program", "no-such-program", exitNotFound},
		{"map put k _ --json", "", 0},
	} {
		words := strings.Fields(tt.args)
		for i := range words {
			words[i] = strings.TrimPrefix(words[i], "_")
		}
		got := newFake().try(t, words...)
		if got.code != tt.code || !strings.Contains(got.stderr, tt.says) {
			t.Errorf("%q: %v", words, got)
		}
	}
}

func TestDurationsInDays(t *testing.T) {
	try := onNode(t)
	for _, step := range []struct{ args, says string }{
		{"counter add c --ttl 7d", "1"},
		{"counter get c --json", `"ttl_ms":604`},
		{"counter expire c 1d12h", "1"},
		{"counter get c --json", `"ttl_ms":129`},
		{"counter expire c 4000d", "ttl is 4000d, must be between 0 and 3650d"},
		{"map put m x --ttl 96000h", "ttl is 4000d, must be at least 0 and at most 3650d"},
		{"map put m x --ttl 7", `--ttl: expected duration but got "7"; examples are 90s, 1h30m and 7d`},
		{"lock run l --grace 2d -- true", "--grace 2d: must be"},
		{"cluster drain nobody --wait 1d", "quern: "},
	} {
		if r := try("", strings.Fields(step.args)...); !strings.Contains(r.stdout+r.stderr, step.says) || strings.Contains(r.stderr, `"1d"`) {
			t.Errorf("%s: %v", step.args, r)
		}
	}
}
