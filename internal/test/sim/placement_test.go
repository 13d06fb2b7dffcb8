package sim_test

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/handles"
)

// This file checks the plans in which one node has all shards of a shared store.

const soleOwnerLost path = "loss of the node with all shards of a shared store"

// dissents reports whether a process lacks the plan's placement, as in a rolling upgrade.
func (p *process) dissents() bool { return p.seed%16 == 0 }

// checkSoleOwner checks that the shards gather on one node, pass together to another if it crashes, and stay
// there when it returns.
func (w *world) checkSoleOwner() bool {
	if !w.uses(onLeader) || w.servers == nil {
		return true
	}
	if !w.agreeOnPlacement() || !w.eventually("only running processes have sessions", w.noStaleSessions) {
		return false
	}
	pass(calmTime)
	lost := w.awaitSoleOwner()
	if lost == nil {
		return false
	}
	w.take(soleOwnerLost)
	began := time.Now()
	lost.last().crash(keepAll)
	next := w.awaitSoleOwner()
	if next == nil {
		return false
	}
	if took := time.Since(began); took > takeoverBound {
		w.violate("%s served the shards of %s after %v, want at most %v", next.name, lost.name, took, takeoverBound)
	}
	lost.start()
	if !w.eventually("the cluster is healthy after a takeover", w.operator.healthy) {
		return false
	}
	pass(calmTime)
	if !lost.last().dissents() && w.awaitSoleOwner() != next {
		w.violate("%s did not keep the shards when %s returned", next.name, lost.name)
	}
	return !w.failed()
}

// agreeOnPlacement replaces the processes that dissent.
func (w *world) agreeOnPlacement() bool {
	for _, m := range w.members() {
		for m.last().dissents() {
			m.last().crash(keepAll)
			m.start()
			if !w.eventually("the cluster is healthy after a restart", w.operator.healthy) {
				return false
			}
		}
	}
	return true
}

// awaitSoleOwner returns the machine that owns all shards, once each has taken a write. It returns nil after a violation.
func (w *world) awaitSoleOwner() *machine {
	var owner *machine
	found := w.eventually("one node serves all shards", func(ctx context.Context) error {
		for _, owner = range w.members() {
			n := owner.running()
			if n == nil || n.Metrics().GetOrCreateGauge("quern_lease_shards", nil).Get() < float64(w.shards) {
				continue
			}
			return eachKey(keyOfEachShard(w.shards, 0), func(_ int, key string) error {
				_, err := handles.NewCounter(n, key).Add(ctx, 1)
				return err
			})
		}
		return errors.New("no node has all leases")
	})
	if !found {
		return nil
	}
	return owner
}
