// Command full is like command notes, for the releases that have collections and background work.
package main

import (
	"os"
	"slices"

	"github.com/quern-io/quern/internal/test/compat/testdata/notes/gazette"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/notebook"
	"github.com/quern-io/quern/serve"
)

func main() {
	os.Args = slices.Delete(os.Args, 1, 2) // the subcommand "serve"
	serve.Main(append(notebook.Kinds(true), gazette.Kind(true))...)
}
