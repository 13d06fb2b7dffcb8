package grains_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// TestMessagesByValue checks that a protobuf request is rejected if it is passed by value or
// nested in a plain Go type.
func TestMessagesByValue(t *testing.T) {
	t.Parallel()

	for want, call := range map[string]func() error{
		"durationpb.Duration is a protobuf message, which must not be copied; use *durationpb.Duration": func() error {
			_, err := grains.Write[durationpb.Duration, int]("Test", "Value").Call(t.Context(), nil, "k", durationpb.Duration{})
			return err
		},
		"[]*durationpb.Duration is a protobuf message inside a plain Go type": func() error {
			_, err := grains.Write[[]*durationpb.Duration, int]("Test", "List").Call(t.Context(), nil, "k", nil)
			return err
		},
	} {
		if err := call(); !errors.Is(err, failure.InvalidField) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v; want %s", err, want)
		}
	}
}

// early is a message whose package is still being initialized, so it has no descriptor yet.
type early struct{ proto.Message }

func (*early) ProtoReflect() protoreflect.Message { panic("too early") }

// TestDeclaredBesideMessages declares a kind before its messages have descriptors, as a
// package-level variable in the messages' own package does.
func TestDeclaredBesideMessages(t *testing.T) {
	t.Parallel()

	write, read := grains.Write[*early, *early]("Early", "Write"), grains.Read[*early, *early]("Early", "Read")
	grains.New("Early", grains.OnWrite(write, echo[early, *grains.Turn, *early]), grains.OnRead(read, echo[early, *grains.View, *early]),
		grains.Upgrade(1, func(*early, *early) error { return nil }))
}

// TestMistakesThatDoNotCompile builds a program that misuses the API, and checks the compiler's
// error for each misuse.
func TestMistakesThatDoNotCompile(t *testing.T) {
	t.Parallel()
	const program = `package main

import (
	"net/http"

	"github.com/quern-io/quern/examples/bank/bankv1"
	"github.com/quern-io/quern/grains"
)

var (
	pay = grains.Write[int64, int64]("Account", "Pay")
	get = grains.Read[int64, int64]("Account", "Get")
)

type account struct{}

func (account) Pay(t *grains.Turn, cents int64) (int64, error) {
	_, err := http.NewRequestWithContext(t, "GET", "/", nil) // *grains.Turn does not implement context.Context
	return 0, err
}

func (account) Get(t *grains.View, cents int64) (int64, error) {
	pay.Send(t, "bob", cents) // *grains.View does not implement grains.AnyTurn
	return 0, nil
}

func (account) Text(t *grains.Turn, text string) (int64, error) { return 0, nil }

var (
	_ = grains.OnWrite(pay, (*account).Text) // does not match
	_ = grains.OnWrite(get, (*account).Pay)  // does not match
	_ = bankv1.NewAccountKind(account{})     // account does not implement bankv1.AccountGrain
)

func main() {}
`
	file := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(file, []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), "go", "build", "-gcflags=-e", "-o", os.DevNull, file).CombinedOutput()
	if err == nil {
		t.Error("it compiles")
	}
	t.Logf("%s", out)
	for i, line := range strings.Split(program, "\n") {
		if _, want, found := strings.Cut(line, " // "); found {
			said := regexp.MustCompile(fmt.Sprintf(`main\.go:%d:.*%s`, i+1, regexp.QuoteMeta(want)))
			if !said.Match(out) {
				t.Errorf("line %d: the compiler does not say %q", i+1, want)
			}
		}
	}
}
