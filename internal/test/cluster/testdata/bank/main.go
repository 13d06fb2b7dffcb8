// Command bank is a node that serves the kinds in package ledger. The tests build this command
// against both the current code and a release.
package main

import (
	"github.com/quern-io/quern/internal/test/cluster/testdata/bank/ledger"
	"github.com/quern-io/quern/serve"
)

func main() {
	serve.Main(append(ledger.Loans(), ledger.Kind, ledger.Vaults, ledger.Purses, ledger.Peers, ledger.Basins, ledger.Puddles)...)
}
