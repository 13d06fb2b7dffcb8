//go:build system

package shell_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/text/shell"
)

func TestBashReadsArgumentsBack(t *testing.T) {
	words := []string{"Account/Pay", "a b", "eur$main", "$(echo x)", "`echo x`", "it's", `a\b`, "*", "~", "", "é", "a\n\x1b\xff", "-bob"}
	out, err := exec.CommandContext(t.Context(), "bash", "-c", `printf '%s|' `+shell.Arguments(words...)).Output()
	if want := "--|" + strings.Join(words, "|") + "|"; err != nil || string(out) != want {
		t.Errorf("got %q, %v; want %q", out, err, want)
	}
}

func TestPlainArgumentsAreNotQuoted(t *testing.T) {
	if got, want := shell.Arguments("Account/Pay", "user-1"), "Account/Pay user-1"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
