// Command weavery is like command notes, but serves the kinds of package loom, in the version that LOOM_VERSION names.
package main

import (
	"os"
	"slices"

	"github.com/quern-io/quern/internal/test/compat/testdata/notes/loom"
	"github.com/quern-io/quern/serve"
)

func main() {
	os.Args = slices.Delete(os.Args, 1, 2) // the subcommand "serve"
	serve.Main(loom.Kinds(loom.Version(os.Getenv("LOOM_VERSION")))...)
}
