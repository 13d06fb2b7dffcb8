package command

import (
	"errors"
	"fmt"

	"github.com/quern-io/quern/internal/generate"
)

type generateCommand struct {
	Dirs  []string `arg:"" optional:"" local:"" help:"The directories of the packages, or ./... for all of them (default: the current directory)."`
	Check bool     `help:"Change nothing, and fail if a generated file is out of date."`
}

// Run prints the problems as a compiler would, so that editors can jump to them.
func (k *generateCommand) Run(a *app) error {
	run := generate.Write
	if k.Check {
		run = generate.Check
	}
	if err := run(k.Dirs...); err != nil {
		fmt.Fprintln(a.stderr, err)
		return errors.New("the generated code is not up to date")
	}
	return nil
}
