// Command works is like command notes, but serves the kinds of package mill.
package main

import (
	"os"
	"slices"

	"github.com/quern-io/quern/internal/test/compat/testdata/notes/mill"
	"github.com/quern-io/quern/serve"
)

func main() {
	os.Args = slices.Delete(os.Args, 1, 2) // the subcommand "serve"
	serve.Main(mill.Kinds(true)...)
}
