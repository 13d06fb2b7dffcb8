package node

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/failure"
)

// featureTimedCursors covers the event IDs that have a time. Only clients keep them, so the feature
// is never recorded, and does not prevent a rollback.
const featureTimedCursors = "timed-cursors"

// timedCursors implements server.Config.TimedCursors.
func (n *Node) timedCursors() bool {
	if n.member == nil {
		return true
	}
	ctl := n.member.controller.Load()
	return ctl != nil && ctl.View().Supports(featureTimedCursors)
}

// releaseFeatures returns the features of this release; see docs/adr/0037-features.md.
func releaseFeatures() cluster.Features {
	return cluster.NewFeatures(append(actors.Features(), featureServers, featureTimedCursors, featureBlocks)...)
}

// UseFeature returns nil if the node may write the stored formats of a feature. UseFeature never
// blocks, and is cheap enough to be called before each such write.
//
// UseFeature fails with STATE_TOO_NEW while any node lacks the feature. Otherwise the first call
// starts recording the feature in Consul. Until that is done, UseFeature fails with MOVING, so that
// the router keeps the operation and tries it again. After recordingTimeout it fails with
// STORE_UNAVAILABLE instead. A standalone node records nothing, and may use every feature that it
// has.
func (n *Node) UseFeature(name string) error {
	if !slices.Contains(n.features, name) {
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
	case n.recordings.age(name) < recordingTimeout:
		return failure.Wrap(err, failure.Moving, "the cluster is enabling the feature %s, which is being used for the first time", name).After(20 * time.Millisecond)
	default:
		return failure.Wrap(err, failure.StoreUnavailable, "cannot enable the feature %s, because Consul has not recorded it yet; check that Consul is available", name).After(time.Second)
	}
}

// lacksFeature implements actors.Config.LacksFeature.
func (n *Node) lacksFeature(name string) bool {
	if n.member == nil {
		return !slices.Contains(n.features, name)
	}
	ctl := n.member.controller.Load()
	return ctl == nil || ctl.Lacks(name)
}

// runsWithout implements actors.Config.RunsWithout.
func (n *Node) runsWithout(name string) bool {
	lacks := n.lacksFeature(name)
	if !lacks || n.member == nil {
		return lacks
	}
	ctl := n.member.controller.Load()
	if ctl == nil {
		return true
	}
	v := ctl.View()
	return !v.Supports(name) || v.StoppedWithout(name)
}

// lacksKinds implements actors.Config.LacksKinds. Members do not announce the stored names of their kinds, so any
// kind that this node lacks may be one that it drops.
func (n *Node) lacksKinds() bool {
	return n.member != nil && !n.member.seen().ServesOnly(n.cfg.kindNames())
}

// recordingTimeout is how long operations wait for the cluster to record a feature. It is shorter
// than the time for which the router holds an operation, so that callers learn the real cause.
const recordingTimeout = 3 * time.Second

// recordings remembers since when this node has been asking the cluster to record each feature.
type recordings struct {
	mu    sync.Mutex
	asked map[string]struct{ first, last time.Time }
}

// age returns the time since the first call for a feature. The count starts again after a pause of
// recordingTimeout, so that an earlier outage of Consul does not fail a later use.
func (r *recordings) age(name string) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.asked == nil {
		r.asked = make(map[string]struct{ first, last time.Time })
	}
	now, asked := time.Now(), r.asked[name]
	if now.Sub(asked.last) > recordingTimeout {
		asked.first = now
	}
	asked.last = now
	r.asked[name] = asked
	return now.Sub(asked.first)
}
