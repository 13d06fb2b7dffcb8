// Command quern runs a node, calls one from the command line, and benchmarks it. See "quern
// --help".
package main

import (
	"context"
	"os"

	"github.com/quern-io/quern/internal/command"
	"github.com/quern-io/quern/internal/sys/machine"
)

func main() {
	machine.TuneGC()
	os.Exit(command.Run(context.Background(), os.Args[1:], os.Stdout, os.Stderr))
}
