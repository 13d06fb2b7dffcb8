package node_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestPurgesAreLogged checks that the log names each purge that has taken effect, and no other.
func TestPurgesAreLogged(t *testing.T) {
	t.Parallel()
	leave := grains.Write[bool, int]("Guest", "Leave")
	guests := grains.New("Guest", grains.OnWrite(leave, func(_ *int, t *grains.Turn, fails bool) (int, error) {
		t.Purge()
		if fails {
			return 0, errors.New("no")
		}
		return 0, nil
	}))
	for name, durable := range map[string]bool{"durable": true, "memory": false} {
		synctest.Test(t, func(t *testing.T) {
			var env node.Environment
			if durable {
				env.Store = faultstore.Durable(2)
			}
			var log bytes.Buffer
			cfg := node.Config{Store: node.StoreMemory, Kinds: []*grains.Kind{guests}, Logger: slog.New(slog.NewTextHandler(&log, nil))}
			n, err := node.OpenIn(t.Context(), cfg, env)
			if err != nil {
				t.Fatal(err)
			}
			_, byHandler := leave.Call(t.Context(), n, "handler", false)
			_, byOperator := n.Purge(t.Context(), &quernv1.MaintenanceServicePurgeRequest{Kind: "Guest", Key: "operator"})
			_, _ = leave.Call(t.Context(), n, "undone", true)
			synctest.Wait()
			if err := errors.Join(byHandler, byOperator, n.Close(t.Context())); err != nil {
				t.Fatal(err)
			}
			var purged []string
			for line := range strings.Lines(log.String()) {
				if strings.Contains(line, `msg="purged a grain"`) {
					_, key, _ := strings.Cut(line, "kind=Guest key=")
					purged = append(purged, strings.TrimSpace(key))
				}
			}
			if got := strings.Join(purged, " "); got != "handler operator" {
				t.Errorf("%s: the log has the purges of %q", name, got)
			}
		})
	}
}
