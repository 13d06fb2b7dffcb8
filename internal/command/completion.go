package command

import (
	"strings"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/internal/command/cli"
)

type completionCommand struct {
	Shell string `arg:"" suggest:"bash,zsh,fish" help:"The shell: bash, zsh or fish."`
}

// Help implements kong.HelpProvider.
func (*completionCommand) Help() string {
	return `To enable completion, add a line to the shell's startup file:

    ~/.bashrc                     source <(quern completion bash)
    ~/.zshrc, after compinit      source <(quern completion zsh)
    ~/.config/fish/config.fish    quern completion fish | source

Bash also needs the package bash-completion.`
}

// Run prints the script.
func (k *completionCommand) Run(a *app) error {
	return cli.WriteCompletionScript(a.stdout, "quern", k.Shell)
}

// suggestions returns the lists that the tags suggest:"${name}" refer to.
func suggestions() kong.Vars {
	return kong.Vars{"workloads": strings.Join(bench.Workloads(), ","), "topics": strings.Join(topics, ",")}
}
