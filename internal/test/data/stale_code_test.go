package data_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/generated"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

type withNewQuery struct{}

func (*withNewQuery) List(*grains.Query) {}

func TestAMissingQueryMethodStopsOnlyAStrictNode(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		const want = "the generated code lacks the method List"
		stale := orders().Invalid(generated.Check[withNewQuery]())
		var log strings.Builder
		r.Config.Logger = slog.New(slog.NewTextHandler(&log, nil))
		r.Deploy(stale)
		r.Stop()
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log has no warning: %s", &log)
		}
		r.Config.Strict = true
		if err := r.TryDeploy(stale); !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), want) {
			t.Errorf("a strict node has returned %v", err)
		}
	})
}
