// Package serving implements the command that runs a node. Package serve is its public API.
package serving

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/secret"
)

// Exit codes.
const (
	exitFailed = 1
	exitUsage  = 2
)

const otherCommands = `

Run "%s help" for the commands that call and operate a node.

Run "%[1]s completion SHELL" to print a completion script for bash, zsh or fish.`

// Run parses the flags of a program, runs its node, and returns the exit code. args includes the program's name.
func Run(ctx context.Context, command *Command, args []string, stdout, stderr io.Writer) int {
	program, helped := filepath.Base(args[0]), false
	err := func() error {
		parser, err := kong.New(command, append(cli.Options(stdout, stderr),
			kong.Name(program), kong.Description(describe(command.Kinds)+fmt.Sprintf(otherCommands, program)),
			kong.Exit(func(int) { helped = true }), // kong calls this function after it has printed help
			kong.BindTo(ctx, (*context.Context)(nil)),
		)...)
		if err != nil {
			return fmt.Errorf("serve: invalid flag definitions: %w", err)
		}
		switch {
		case cli.IsCompletionRequest(args[1:]):
			return cli.Complete(stdout, parser.Model, args[1:])
		case len(args) > 1 && args[1] == "completion":
			return cli.WriteCompletionScript(stdout, program, strings.Join(args[2:], " "))
		}
		restore := cli.TidyVariables("QUERN_")
		parsed, err := parser.Parse(args[1:])
		restore()
		switch {
		case helped:
			return nil
		case err != nil:
			return cli.UsageOf(err, program)
		}
		return command.Run(ctx, parsed)
	}()
	if err == nil {
		return 0
	}
	fmt.Fprintf(secret.Writer(stderr), "%s: %s\n", program, strings.ReplaceAll(strings.TrimPrefix(err.Error(), "quern: "), "\n", "; "))
	usage, wrong := errors.AsType[*cli.UsageError](err)
	if wrong && usage.Help != "" {
		fmt.Fprintf(stderr, "Run \"%s\" for help.\n", usage.Help)
	}
	if wrong || errors.Is(err, quern.ErrConfig) {
		return exitUsage
	}
	return exitFailed
}

func describe(kinds []*grains.Kind) string {
	names := make([]string, len(kinds))
	for i, k := range kinds {
		names[i] = string(k.Name())
	}
	return strings.TrimSuffix("Run a Quern node that serves "+strings.Join(names, ", "), " that serves ") + "."
}
