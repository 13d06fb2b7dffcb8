package controller_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
)

// balanced is an authority at whose address several agents respond.
type balanced struct{ cluster.Authority }

func (balanced) KeepAlive(context.Context, cluster.Session) error {
	return fmt.Errorf("%w: %w: a and b", cluster.ErrUnreachable, cluster.ErrSeveralAgents)
}

// TestSeveralAgents checks that the problem with the address is logged once.
func TestSeveralAgents(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	bubble(t, 1, 8, true, func(w *testCluster) {
		w.log = slog.New(slog.NewTextHandler(&log, nil))
		w.authority = func(a cluster.Authority) cluster.Authority { return balanced{a} }
		w.start("a")
		w.run(5 * time.Second)
	})
	if n := strings.Count(log.String(), "level=ERROR msg=\"several Consul agents respond at the configured address"); n != 1 {
		t.Errorf("told %d times:\n%s", n, log.String())
	}
}
