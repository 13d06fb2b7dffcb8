package command

import (
	"errors"
	"reflect"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/internal/command/cli"
)

// arrange reorders a command line into the order that the parser expects: commands, flags, "--",
// arguments. The reordering allows flags to appear anywhere, and keeps the parser from mistaking a
// negative number for a flag. No flag name starts with a digit, so a hyphen followed by a digit is
// always an argument or a flag's value.
//
// Everything after the user's own "--" is an argument. The second result is the number of
// arguments before that "--", or noDashes if the command line has no "--".
func arrange(root *kong.Node, args []string) (out []string, named int) {
	var flags, rest []string
	takes, named := valueFlags(root), noDashes
	for i := 0; i < len(args); i++ {
		arg := args[i]
		switch {
		case arg == "--":
			named = len(rest)
			rest = append(rest, args[i+1:]...)
			i = len(args)
		case !isFlag(arg):
			rest = append(rest, arg)
		case takes[arg] && i+1 < len(args) && !isFlag(args[i+1]) && args[i+1] != "--":
			flags = append(flags, arg+"="+args[i+1])
			i++
		default:
			flags = append(flags, arg)
		}
	}
	words, command := 0, root
	for ; words < len(rest); words++ {
		next := child(command, rest[words])
		if next == nil {
			break
		}
		command = next
	}
	if named != noDashes {
		named = max(0, named-words)
	}
	out = append(rest[:words:words], flags...)
	if words < len(rest) {
		out = append(append(out, "--"), splitGrain(command, rest[words:])...)
	}
	return out, named
}

// splitGrain lets a command whose first arguments are a kind and a key take them as KIND/KEY, the form
// in which Quern prints a grain. A key can contain a slash, but a kind cannot.
func splitGrain(command *kong.Node, args []string) []string {
	if p := command.Positional; len(p) < 2 || p[0].Name != "kind" || p[1].Name != "key" {
		return args
	}
	return append(strings.SplitN(args[0], "/", 2), args[1:]...)
}

// noDashes means that a command line has no "--".
const noDashes = -1

// isFlag reports whether arg is a flag. A lone hyphen and a negative number are not flags.
func isFlag(arg string) bool {
	if len(arg) < 2 || arg[0] != '-' {
		return false
	}
	digits := strings.TrimPrefix(arg[1:], ".")
	return digits == "" || digits[0] < '0' || digits[0] > '9'
}

// valueFlags reports for each flag of the commands, with its leading dashes, whether it takes a
// value. A given flag name takes a value either in all commands or in none; a test enforces this
// rule.
func valueFlags(node *kong.Node) map[string]bool {
	takes := make(map[string]bool)
	for _, command := range node.Leaves(false) {
		for _, f := range command.Flags {
			for _, name := range append([]string{f.Name}, f.Aliases...) {
				takes["--"+name] = !f.IsBool()
			}
		}
	}
	return takes
}

func child(node *kong.Node, name string) *kong.Node {
	for _, c := range node.Children {
		if c.Type == kong.CommandNode && c.Name == name {
			return c
		}
	}
	return nil
}

// wantsJSON reports whether a command line contains --json. The check works even if the line does
// not parse.
func wantsJSON(args []string) bool {
	for _, arg := range args {
		switch arg {
		case "--":
			return false
		case "--json", "--json=true":
			return true
		}
	}
	return false
}

var errEmpty = errors.New("must not be empty; check for an unset shell variable")

// checkFlags returns an error if a flag has an empty value, because the command would silently
// behave as if the flag were absent. The argument must be the output of arrange. "serve" is
// exempt, since that command is often started from templates that list every flag.
func checkFlags(args []string) error {
	if len(args) > 0 && args[0] == "serve" {
		return nil
	}
	for _, arg := range args {
		if arg == "--" {
			break
		}
		if name, value, ok := strings.Cut(arg, "="); ok && value == "" && isFlag(arg) {
			return cli.Usagef("%s: %w", name, errEmpty)
		}
	}
	return nil
}

// checkArguments is like checkFlags for the optional arguments. It leaves those that are pointers to their
// commands, which can tell an empty argument from an absent one.
func checkArguments(parsed *kong.Context) error {
	for _, step := range parsed.Path {
		arg := step.Positional
		if arg != nil && !arg.Required && arg.Target.Kind() == reflect.String && strings.TrimSpace(arg.Target.String()) == "" {
			return cli.Usagef("<%s>: %w", arg.Name, errEmpty)
		}
	}
	return nil
}

// valueOf returns an optional flag or argument, or the zero value if it is absent.
func valueOf[T any](optional *T) (value T) {
	if optional != nil {
		value = *optional
	}
	return value
}
