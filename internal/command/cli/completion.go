package cli

import (
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"github.com/spf13/cobra"
)

// Shell completion comes from cobra, which has scripts for each shell. A script passes the words of
// the command line to a hidden command of the program, and the program replies with the candidates.
// Kong remains the parser: Complete builds a copy of kong's model for cobra to search.

// programName matches the names that can be written into a script without quoting.
var programName = regexp.MustCompile(`^\w[\w.+-]*$`)

// WriteCompletionScript writes the script that makes a shell complete the program's command lines.
func WriteCompletionScript(w io.Writer, program, shell string) error {
	if !programName.MatchString(program) {
		return Usagef("completion: the program's name %q may contain only letters, digits and the characters _ . + -", program)
	}
	root := &cobra.Command{Use: program}
	switch shell {
	case "bash":
		return root.GenBashCompletionV2(w, true)
	case "zsh":
		return root.GenZshCompletion(w)
	case "fish":
		return root.GenFishCompletion(w, true)
	}
	return Usagef("completion: shell %q must be bash, zsh or fish", shell)
}

// IsCompletionRequest reports whether a command line comes from a completion script.
func IsCompletionRequest(args []string) bool {
	return len(args) > 0 && args[0] == cobra.ShellCompRequestCmd
}

// Complete answers a request from a completion script. It offers commands, flags, paths, the values
// of enumerations, and the comma-separated values in the tag suggest:"". That tag may refer to the
// parser's variables as ${name}.
func Complete(w io.Writer, model *kong.Application, args []string) error {
	root := mirror(model.Node)
	root.CompletionOptions.DisableDefaultCmd = true
	root.SetArgs(args)
	root.SetOut(w)
	root.SetErr(io.Discard)
	if err := root.Execute(); err != nil {
		return &UsageError{Err: err}
	}
	return nil
}

// mirror returns a cobra command with the same flags, arguments and subcommands as n.
func mirror(n *kong.Node) *cobra.Command {
	c := &cobra.Command{Use: n.Name, Short: firstSentence(n.Help), Hidden: n.Hidden, SilenceUsage: true}
	c.FParseErrWhitelist.UnknownFlags = true  // cobra takes a negative number for a flag
	c.Run = func(*cobra.Command, []string) {} // cobra does not offer a command that cannot run
	c.ValidArgsFunction = func(_ *cobra.Command, before []string, word string) ([]string, cobra.ShellCompDirective) {
		last := len(n.Positional) - 1
		if last < 0 || (len(before) > last && !n.Positional[last].IsCumulative()) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return candidates(n, n.Positional[min(len(before), last)], word)
	}
	for _, f := range n.Flags {
		help := firstSentence(f.Help)
		switch {
		case f.Name == "help": // cobra adds this flag to every command
			continue
		case f.IsBool():
			c.Flags().Bool(f.Name, false, help)
		case f.IsCumulative():
			c.Flags().StringArray(f.Name, nil, help)
		default:
			c.Flags().String(f.Name, "", help)
		}
		c.Flags().Lookup(f.Name).Hidden = f.Hidden
		// The registration fails only for a flag that is missing or already registered.
		_ = c.RegisterFlagCompletionFunc(f.Name, func(_ *cobra.Command, _ []string, word string) ([]string, cobra.ShellCompDirective) {
			return candidates(n, f.Value, word)
		})
	}
	for _, child := range n.Children {
		sub := mirror(child)
		c.AddCommand(sub)
		if child.Name == "help" {
			c.SetHelpCommand(sub) // otherwise cobra would add a second one
		}
	}
	return c
}

// candidates returns the values of a flag or an argument that start with word, or tells the shell
// to complete a path.
func candidates(n *kong.Node, v *kong.Value, word string) ([]string, cobra.ShellCompDirective) {
	switch {
	case v.Flag != nil && v.Flag.PlaceHolder == "DIR":
		return nil, cobra.ShellCompDirectiveFilterDirs
	case v.Flag != nil && v.Flag.PlaceHolder == "FILE", IsPath(v):
		return nil, cobra.ShellCompDirectiveDefault
	}
	suggested := os.Expand(v.Tag.Get("suggest"), func(name string) string { return n.Vars()[name] })
	values := slices.Concat(v.EnumSlice(), strings.Split(suggested, ","))
	return slices.DeleteFunc(values, func(s string) bool { return s == "" || !strings.HasPrefix(s, word) }), cobra.ShellCompDirectiveNoFileComp
}

func firstSentence(help string) string {
	sentence, _, _ := strings.Cut(help, ". ")
	return strings.TrimSuffix(sentence, ".")
}
