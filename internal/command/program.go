package command

import (
	"context"
	"io"
	"path/filepath"
	"strings"

	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/command/serving"
)

// RunProgram is like Run for a program with its own kinds, whose default command is serve. args includes the
// program's name.
func RunProgram(ctx context.Context, serve *serving.Command, args []string, stdout, stderr io.Writer) int {
	words := args[1:]
	if cli.IsCompletionRequest(words) {
		words = words[1:]
	}
	if len(words) == 0 || strings.HasPrefix(words[0], "-") || words[0] == "completion" {
		return serving.Run(ctx, serve, args, stdout, stderr)
	}
	a := newApp(stdout, stderr)
	a.program, a.serve = filepath.Base(args[0]), *serve
	return a.run(ctx, args[1:])
}
