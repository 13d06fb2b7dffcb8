package command

import (
	"errors"
	"fmt"
	"io"

	"github.com/quern-io/quern/internal/generate"
)

type generateCommand struct {
	Dirs   []string `arg:"" optional:"" local:"" help:"The directories of the packages, or ./... for all of them (default: the current directory)."`
	Check  bool     `xor:"check" help:"Change nothing, and fail if a generated file is out of date."`
	Accept []string `xor:"check" placeholder:"NAME" help:"Allow a change that the generator has refused, such as the removal of Account/Pay."`
}

// Run prints the problems as a compiler would, so that editors can jump to them.
func (k *generateCommand) Run(a *app) error {
	run := func(warnings io.Writer, dirs ...string) error { return generate.Accept(warnings, k.Accept, dirs...) }
	failed := "cannot generate the code"
	if k.Check {
		run = generate.Check
		failed = "the check of the generated code has failed"
	}
	if err := run(a.stderr, k.Dirs...); err != nil {
		fmt.Fprintln(a.stderr, err)
		return errors.New(failed)
	}
	return nil
}
