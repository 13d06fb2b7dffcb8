package testservice

import (
	"context"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
)

// consulStart is the timeout for starting an agent. Starting takes a second on an idle machine,
// but much longer on a busy one.
const consulStart = time.Minute

// Consul starts a private Consul agent that is killed when the test ends. The function calls
// [Lacking] if Consul is not installed.
func Consul(tb testing.TB, o consulproc.Options) *consulproc.Process {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), consulStart)
	defer cancel()
	binary, err := consulproc.Find()
	if err != nil {
		Lacking(tb, "consul", err.Error())
	}
	version, _, _, err := consulproc.Version(ctx, binary)
	if err != nil {
		Lacking(tb, "consul", err.Error())
	}
	o.Binary = binary
	p, err := consulproc.Start(ctx, o)
	if err != nil {
		tb.Fatalf("consul %s did not start: %v", version, err)
	}
	tb.Cleanup(p.Kill) // the agent's data is no longer needed
	Used(tb, "consul", version)
	return p
}
