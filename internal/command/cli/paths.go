package cli

import (
	"reflect"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/internal/text/localpath"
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
		if !IsPath(v) {
			continue
		}
		if err := resolve(v.Target, v.Tag.Get("local") == "or-bucket"); err != nil {
			return Usagef("%s: %w", v.ShortSummary(), err)
		}
	}
	return nil
}

// resolve replaces the path in a string, or each path in a slice of strings.
func resolve(target reflect.Value, allowBucket bool) error {
	if target.Kind() == reflect.Slice {
		for i := range target.Len() {
			if err := resolve(target.Index(i), allowBucket); err != nil {
				return err
			}
		}
		return nil
	}
	if allowBucket && localpath.IsBucket(target.String()) {
		return nil
	}
	path, err := localpath.Resolve(target.String())
	if err != nil {
		return err
	}
	target.SetString(path)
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
