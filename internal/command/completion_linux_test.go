//go:build long

package command

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestCompletionInShells types a command with the Tab key into each shell, and checks the arguments
// with which the shell then runs it.
func TestCompletionInShells(t *testing.T) {
	root := filepath.Join(nodeproc.Tools(), "shells")
	self, err := os.Executable()
	if _, missing := os.Stat(root); missing != nil || err != nil {
		testservice.Lacking(t, "shells", "not installed; `make shells` fetches them")
	}
	for shell, c := range map[string]struct {
		command       []string
		file, startup string
	}{
		"bash": {
			[]string{"bash", "--rcfile", "rc", "-i"},
			"rc",
			"source $ROOT/usr/share/bash-completion/bash_completion; source <(quern completion bash)",
		},
		"zsh": {
			[]string{root + "/bin/zsh", "-d", "-i"},
			".zshenv",
			"module_path=($ROOT/usr/lib/*/zsh/*); fpath=($ROOT/usr/share/zsh/functions/**/*(/)); autoload compinit; compinit -u -D; source <(quern completion zsh)",
		},
		"fish": {[]string{root + "/usr/bin/fish", "--no-config", "-i", "-C", "source rc"}, "rc", "set fish_function_path $ROOT/usr/share/fish/functions; fish_default_key_bindings; quern completion fish | source"},
	} {
		t.Run(shell, func(t *testing.T) {
			home := t.TempDir()
			// This program records a bench command instead of running it.
			program := fmt.Sprintf("#!/bin/sh\n[ \"$1\" = bench ] && echo \"$*\" >typed && exit\n%s=1 exec '%s' \"$@\"\n", asProgram, self)
			for name, text := range map[string]string{"quern": program, c.file: c.startup + "\n", ".zshrc": "", "secret.txt": ""} {
				if err := os.WriteFile(filepath.Join(home, name), []byte(text), 0o700); err != nil {
					t.Fatal(err)
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			person, programs := newTerminal(t)
			cmd := exec.CommandContext(ctx, c.command[0], c.command[1:]...)
			cmd.Dir = home
			cmd.Stdin = programs
			cmd.Stdout = programs
			cmd.Stderr = programs
			cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
			libraries, _ := filepath.Glob(root + "/usr/lib/*-linux-*") // the pattern is valid
			cmd.Env = []string{"HOME=" + home, "ROOT=" + root, "TERM=xterm", "PATH=" + home + ":" + os.Getenv("PATH"), "LD_LIBRARY_PATH=" + append(libraries, "")[0]}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			_ = programs.Close() // so that reading ends when the shell exits
			if _, err := person.WriteString("quern ben\tr\t--work\tmap-p\t--token-f\tsec\t; exit\n"); err != nil {
				t.Fatal(err)
			}
			shown, _ := io.ReadAll(person) // a terminal reports its end as an error
			_ = cmd.Wait()                 // the file shows whether the command ran
			const want = "bench run --workload map-put --token-file secret.txt\n"
			if got, err := os.ReadFile(filepath.Join(home, "typed")); string(got) != want {
				t.Errorf("the shell ran %q, want %q: %v\n%q", got, want, err, shown)
			}
		})
	}
}
