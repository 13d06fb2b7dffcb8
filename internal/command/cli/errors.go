package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// UsageError reports an invalid command line or setting.
type UsageError struct {
	Err  error
	Help string // the command that prints the relevant help, if any
}

func (e *UsageError) Error() string { return e.Err.Error() }

// Unwrap returns the underlying error.
func (e *UsageError) Unwrap() error { return e.Err }

// Usagef returns a usage error. The message should name the flag and its value.
func Usagef(format string, args ...any) error {
	return &UsageError{Err: fmt.Errorf(format, args...)}
}

// UsageOf converts a parser error into a usage error that points to the help of the selected
// command.
func UsageOf(err error, program string) error {
	if p := (*kong.ParseError)(nil); errors.As(err, &p) && p.Context != nil && p.Context.Selected() != nil {
		command := p.Context.Selected()
		program = command.FullPath()
		if strings.HasPrefix(err.Error(), "unknown flag") && slices.ContainsFunc(command.Positional, isForwarded) {
			err = fmt.Errorf("%w (flags for the program go after --)", err)
		}
	}
	return &UsageError{Err: err, Help: program + " --help"}
}

// isForwarded reports whether a command passes an argument to a program that it runs.
func isForwarded(argument *kong.Value) bool { return argument.Tag.Has("forwarded") }

// NodeError is a failure of the node that this process runs. A NodeError never represents an
// operation with an unknown outcome, even if the wrapped error says that the outcome is unknown.
type NodeError struct{ Err error }

func (e *NodeError) Error() string { return e.Err.Error() }

// Unwrap returns the underlying error.
func (e *NodeError) Unwrap() error { return e.Err }
