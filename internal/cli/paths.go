package cli

import (
	"slices"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/internal/localpath"
)

// IsPath reports whether a flag or an argument names a file or a directory. Such fields have the
// tag local:"", or local:"or-bucket" if they also accept an s3:// URL.
func IsPath(v *kong.Value) bool { return v.Tag.Has("local") }

// ResolvePaths applies [localpath.Resolve] to those flags and arguments of a command that are
// paths. Paths cannot be resolved in a kong mapper, because kong also runs mappers on the
// environment variables of commands that were not selected.
func ResolvePaths(command *kong.Node) error {
	values := slices.Clone(command.Positional)
	for _, f := range command.Flags {
		values = append(values, f.Value)
	}
	for _, v := range values {
		if !IsPath(v) || (v.Tag.Get("local") == "or-bucket" && localpath.IsBucket(v.Target.String())) {
			continue
		}
		path, err := localpath.Resolve(v.Target.String())
		if err != nil {
			return Usagef("%s: %w", v.ShortSummary(), err)
		}
		v.Target.SetString(path)
	}
	return nil
}

// Selected returns the command of a parsed command line. If the program has no commands, Selected
// returns the program's root node.
func Selected(parsed *kong.Context) *kong.Node {
	if command := parsed.Selected(); command != nil {
		return command
	}
	return parsed.Model.Node
}
