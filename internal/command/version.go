package command

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/internal/sys/machine"
)

type versionCommand struct{ format }

// build is the build information that the Go tool embedded in this binary.
type build struct {
	Version  string `json:"version"`
	Commit   string `json:"commit"`
	Modified bool   `json:"modified"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

func thisBuild() build {
	b := build{Version: machine.Release(), Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return b
	}
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.Commit = s.Value
		case "vcs.modified":
			b.Modified = s.Value == "true"
		}
	}
	return b
}

// Run prints the version.
func (k *versionCommand) Run(a *app) error {
	b := thisBuild()
	k.print(a, fmt.Sprintf("quern %s (%s, %s)", b.Version, b.Go, b.Platform), b)
	return nil
}

// versionFlag is --version, which is equivalent to "quern version".
type versionFlag bool

// BeforeReset prints the version before the parser can complain about a missing command.
func (versionFlag) BeforeReset(a *app, parser *kong.Kong) error {
	defer parser.Exit(exitDone)
	return new(versionCommand).Run(a)
}
