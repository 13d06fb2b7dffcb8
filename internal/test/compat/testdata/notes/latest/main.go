// Command latest is like command full, for the releases that have indexes and transactions. With the
// arguments "types FILE", it runs grainstest.CheckTypes instead of a node.
package main

import (
	"log"
	"os"
	"slices"
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/gazette"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/ledger"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/notebook"
	"github.com/quern-io/quern/serve"
)

func main() {
	kinds := append(notebook.Kinds(true), gazette.Kind(true), ledger.Kind(true))
	if os.Args[1] == "types" {
		grainstest.CheckTypes(test{}, os.Args[2], kinds...)
		return
	}
	os.Args = slices.Delete(os.Args, 1, 2) // the subcommand "serve"
	serve.Main(kinds...)
}

// test has the methods of a test that CheckTypes calls.
type test struct{ testing.TB }

func (test) Helper()                           {}
func (test) Errorf(format string, args ...any) { log.Fatalf(format, args...) }
