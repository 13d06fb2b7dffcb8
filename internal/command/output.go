package command

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
	"unicode/utf8"

	"golang.org/x/term"
)

// An output wraps stdout. It records the first write error, so that a command fails if its result
// did not reach the reader. On a terminal, it escapes control characters.
type output struct {
	io.Writer

	terminal bool
	partial  string // the first bytes of a multi-byte character, which the next write completes
	err      error
}

func newOutput(w io.Writer) *output {
	f, ok := w.(*os.File)
	return &output{Writer: w, terminal: ok && term.IsTerminal(int(f.Fd()))}
}

// Write implements io.Writer.
func (o *output) Write(p []byte) (int, error) {
	if !o.terminal {
		return o.writeRaw(p)
	}
	text := o.partial + string(p)
	whole := len(text)
	for at := max(0, len(text)-utf8.UTFMax+1); at < len(text); at++ {
		if !utf8.FullRuneInString(text[at:]) {
			whole = at
			break
		}
	}
	o.partial = text[whole:]
	if _, err := o.writeRaw([]byte(escapeControls(text[:whole]))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// writeRaw writes bytes unchanged, even to a terminal.
func (o *output) writeRaw(p []byte) (int, error) {
	n, err := o.Writer.Write(p)
	if err != nil && o.err == nil {
		o.err = err
	}
	return n, err
}

// outputFailed returns the exit code of a command whose output could not be written. The argument
// is the code that the command would otherwise have had. A reader that closed the pipe wants no
// more output, so in that case the command exits silently, as if it had received SIGPIPE.
func (a *app) outputFailed(code int) int {
	if errors.Is(a.out.err, syscall.EPIPE) {
		return exitSignal + int(syscall.SIGPIPE)
	}
	fmt.Fprintln(a.stderr, "quern: writing the result:", a.out.err)
	switch {
	case code != exitDone:
		return code
	case a.writes:
		fmt.Fprintln(a.stderr, "quern: the command itself succeeded")
		return exitUnknown // exitFailed would imply that nothing changed
	}
	return exitFailed
}

// format adds the --json flag to a command.
type format struct {
	JSON bool `name:"json" help:"Print the result as one line of JSON."`
}

// print prints result as JSON if --json is set, and otherwise prints plain on a line.
func (f format) print(a *app, plain, result any) {
	if f.JSON {
		a.printJSON(result)
		return
	}
	fmt.Fprintln(a.stdout, plain)
}
