//go:build smoke

package smoke

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// binary is the path of the real quern.
var binary string

func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "shop" {
		shopMain()
	}
	os.Exit(runTests(m))
}

func runTests(m *testing.M) int {
	dir, err := os.MkdirTemp("", "quern-smoke-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	binary, err = nodeproc.Build(context.Background(), dir, true)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}
