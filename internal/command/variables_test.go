package command

import (
	"os"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

// Every environment variable of every command may be empty.
func TestEmptyVariablesAreNotSet(t *testing.T) {
	parser, err := kong.New(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	for _, empty := range []string{"", " ", "\r\n"} {
		_ = kong.Visit(parser.Model.Node, func(v kong.Visitable, next kong.Next) error {
			if f, ok := v.(*kong.Flag); ok {
				for _, name := range f.Envs {
					t.Setenv(name, empty)
				}
			}
			return next(nil)
		})
		f := newFake()
		for _, command := range []string{"counter get k", "lock get k", "bench run --duration 1ms --keys 1"} {
			got := f.try(t, strings.Fields(command)...)
			if got.code != 0 || f.addr != "127.0.0.1:7411" {
				t.Errorf("%q: %s: at %q, %v", empty, command, f.addr, got)
			}
		}
	}
}

func TestVariablesAreTidied(t *testing.T) {
	t.Setenv("QUERN_ADDR", "127.0.0.1:4\r")
	f := newFake()
	f.try(t, "counter", "get", "k")
	if f.addr != "127.0.0.1:4" {
		t.Errorf("called %q", f.addr)
	}
	if got := os.Getenv("QUERN_ADDR"); got != "127.0.0.1:4\r" {
		t.Errorf("programs inherit %q", got)
	}
}

// Only "serve" reads the settings file.
func TestOtherCommandsReadNoFile(t *testing.T) {
	t.Setenv("QUERN_CONFIG", "/nowhere.yaml")
	if got := newFake().try(t, "counter", "get", "k"); got.code != 0 {
		t.Error(got)
	}
	if got := newFake().try(t, "serve"); got.code != 2 || !strings.Contains(got.stderr, "/nowhere.yaml: no such file") {
		t.Error(got)
	}
}

// A node starts in a shell that has the variables of any other command.
func TestNodeKnowsTheVariablesOfCommands(t *testing.T) {
	parser, err := kong.New(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	for _, command := range parser.Model.Children {
		if command.Name == "serve" {
			continue
		}
		_ = kong.Visit(command, func(v kong.Visitable, next kong.Next) error {
			if f, ok := v.(*kong.Flag); ok {
				for _, name := range f.Envs {
					t.Setenv(name, "1")
				}
			}
			return next(nil)
		})
	}
	if got := newFake().try(t, "serve", "--drain-timeout=0s"); !strings.Contains(got.stderr, "--drain-timeout 0s") {
		t.Error(got)
	}
}
