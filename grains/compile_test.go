//go:build system

package grains_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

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
