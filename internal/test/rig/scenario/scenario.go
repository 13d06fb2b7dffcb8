// Package scenario tests state machines with text files that list commands and their expected
// output.
//
// A file consists of blocks separated by blank lines. A block contains commands, a line of four
// dashes, the commands' output, and finally the machine's state. Lines that begin with # are
// comments.
package scenario

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var rewrite = flag.Bool("rewrite", false, "update the scenario files in testdata with the actual output")

// Machine is the state machine under test.
type Machine interface {
	// Command runs one command, which has been split into words, and returns its output.
	Command(words []string) string
	// State describes the machine's state at the end of a block.
	State() string
}

// Test runs each file that matches pattern on a new machine, and compares the output with the
// file. With the -rewrite flag, Test updates the file instead.
func Test(t *testing.T, pattern string, start func(*testing.T) Machine) {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("found no scenario files (error %v)", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			content, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			got := play(start(t), string(content))
			switch {
			case got == string(content):
			case *rewrite:
				if err := os.WriteFile(file, []byte(got), 0o600); err != nil {
					t.Fatal(err)
				}
			default:
				t.Errorf("%s does not match the actual output; -rewrite would change it to:\n%s", file, got)
			}
		})
	}
}

// play runs a scenario and returns its text with the actual output filled in.
func play(m Machine, text string) string {
	var out strings.Builder
	for i, block := range strings.Split(strings.TrimSpace(text), "\n\n") {
		if i > 0 {
			out.WriteByte('\n')
		}
		commands, _, _ := strings.Cut(block+"\n", "----\n")
		out.WriteString(commands)
		played := false
		for line := range strings.Lines(commands) {
			if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
				continue
			}
			if !played {
				played = true
				out.WriteString("----\n")
			}
			out.WriteString(m.Command(strings.Fields(line)))
		}
		if played {
			out.WriteString(m.State())
		}
	}
	return out.String()
}
