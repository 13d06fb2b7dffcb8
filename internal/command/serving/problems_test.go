package serving

import (
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/observe/problem"
)

// A node with a misspelled variable may lack a protection that its operator relies on.
func TestUnknownVariableIsAProblem(t *testing.T) {
	clearEnv(t)
	t.Setenv("QUERN_ACCESS_FILE", "access.yaml")
	for _, name := range []string{"QUERN_PORT", "QUERN_SERVICE_HOST", "QUERN_HEADLESS_PORT_7411_TCP_ADDR"} {
		t.Setenv(name, "set by Kubernetes")
	}
	f := newFake()
	if got := f.try(t, "--store", "memory"); got.code != 0 {
		t.Fatal(got)
	}
	_, problems := problem.Watched(f.cfg.Logger)
	if got := problems.Current(); len(got) != 1 || !strings.Contains(got[0].What, "QUERN_ACCESS_FILE") {
		t.Errorf("the problems are %v", got)
	}
}
