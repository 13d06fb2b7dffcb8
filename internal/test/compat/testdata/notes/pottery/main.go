// Command pottery is like command notes, but serves the kinds of package kiln.
package main

import (
	"os"
	"slices"

	"github.com/quern-io/quern/internal/test/compat/testdata/notes/kiln"
	"github.com/quern-io/quern/serve"
)

func main() {
	os.Args = slices.Delete(os.Args, 1, 2) // the subcommand "serve"
	serve.Main(kiln.Kinds(true)...)
}
