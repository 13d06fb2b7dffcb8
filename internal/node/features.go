package node

import (
	"errors"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/failure"
)

// releaseFeatures returns the features of this release; see docs/adr/0037-features.md.
func releaseFeatures() cluster.Features { return cluster.NewFeatures(actors.Features()...) }

// UseFeature returns nil if the node may write the stored formats of a feature. UseFeature never
// blocks, and is cheap enough to be called before each such write.
//
// UseFeature fails with STATE_TOO_NEW while any node lacks the feature, and with STORE_UNAVAILABLE
// until the cluster has recorded the feature. The first call starts recording the feature. Both
// errors are retryable. A standalone node records nothing, and may use every feature that it has.
func (n *Node) UseFeature(name string) error {
	if !n.env.Features.Has(name) {
		return failure.New(failure.StateTooNew, "node %s does not support feature %s: upgrade it", n.cfg.Node, name)
	}
	if n.member == nil {
		return nil
	}
	err := controller.ErrFeaturePending
	if ctl := n.member.controller.Load(); ctl != nil {
		err = ctl.UseFeature(name)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, controller.ErrFeatureLacking):
		return failure.Wrap(err, failure.StateTooNew, "%v", err).After(time.Second)
	default:
		return failure.Wrap(err, failure.StoreUnavailable, "%v", err).After(50 * time.Millisecond)
	}
}
