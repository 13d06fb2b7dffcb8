package data_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/generated"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

type withNewQuery struct{}

func (*withNewQuery) List(*grains.Query) {}

func TestAMissingQueryMethodStopsTheNode(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		const want = "the generated code lacks the method List"
		stale := orders().Invalid(generated.Check[withNewQuery]())
		if err := r.TryDeploy(stale); !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v", err)
		}
	})
}
