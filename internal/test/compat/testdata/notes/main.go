// Command notes is the node that writes a release's data. "make released" builds this command
// against the release being recorded.
package main

import (
	"os"
	"slices"

	"github.com/quern-io/quern/internal/test/compat/testdata/notes/notebook"
	"github.com/quern-io/quern/serve"
)

func main() {
	os.Args = slices.Delete(os.Args, 1, 2) // the tests pass "serve" as they do to quern, but this program has no subcommands
	serve.Main(notebook.Kinds(true)...)
}
