//go:build smoke

package smoke

import (
	"os"
	"testing"

	"github.com/quern-io/quern/internal/observe/invariants"
)

// The linker ignores -X for a variable that does not exist, so renaming it would silently disable the checks.
func TestMakeEnablesInvariants(t *testing.T) {
	if os.Getenv("QUERN_TEST_BINARY") == "" {
		t.Skip("make test did not start this test")
	}
	if !invariants.Enabled {
		t.Error("the runtime does not check its invariants; see INVARIANTS in the Makefile")
	}
}
