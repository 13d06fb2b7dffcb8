package sim_test

import (
	"context"
	"fmt"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/handles"
)

// This file holds the faults and checks of plans with a large cluster.

const (
	// A large cluster starts with at least largeNodes nodes, which is the size from which the
	// controller reads excerpts of the table.
	largeNodes = 8
	// While Consul is away, a node polls at most pollsAtOnce other nodes every pollEvery.
	pollsAtOnce = 3
	pollEvery   = 500 * time.Millisecond
	// calmTime lets the moves and the retries that the faults have caused come to an end.
	calmTime = 10 * time.Second
	// takeoverBound is the time within which a calm cluster must serve the shards of a crashed node.
	takeoverBound = 8 * time.Second
)

// countPolls stops Consul, and checks that each node polls only a few of its peers in the meantime.
var countPolls = fault{"Consul stopped, with counted polls", func(s strike) bool {
	var checks []func()
	for _, m := range s.members() {
		n := m.running()
		if n == nil {
			continue
		}
		polls := n.Metrics().GetOrCreateCounter("quern_routing_polls_total")
		before := polls.Get()
		checks = append(checks, func() {
			switch made, most := polls.Get()-before, uint64(pollsAtOnce*(s.lasts/pollEvery+2)); {
			case made > most:
				s.violate("%s polled other nodes %d times within %v, want at most %d", m.name, made, s.lasts, most)
			case made > 0:
				s.take(fewPolls)
			}
		})
	}
	s.stopConsul()
	for _, check := range checks {
		check()
	}
	return true
}}

// checkTakeover checks that a large cluster replaces a crashed node promptly. No other check would
// notice wrong excerpts, because the nodes also read the whole table every few seconds. Some small
// clusters are checked too, for the sake of challenges.
func (w *world) checkTakeover() bool {
	members := w.members()
	if len(members) < largeNodes && (!w.uses(challenges) || len(members) < 3) {
		return true
	}
	if !w.eventually("only running processes have sessions", w.noStaleSessions) {
		return false
	}
	w.take(timedTakeover)
	lost, other := members[len(members)-1], members[0].running()
	if !w.checkChallenges(lost) {
		return false
	}
	pass(calmTime)
	began, ended := time.Now(), w.timesTaken(endedSession)
	owned := lost.running().Metrics().GetOrCreateGauge("quern_lease_shards", nil).Get()
	lost.last().crash(keepAll)
	recovered := w.eventually("the shards of a crashed node are served", func(ctx context.Context) error {
		return eachKey(keyOfEachShard(w.shards, 0), func(_ int, key string) error {
			_, err := handles.NewCounter(other, key).Add(ctx, 1)
			return err
		})
	})
	if took := time.Since(began); recovered && took > takeoverBound {
		w.violate("the shards of a crashed node were served again after %v, want at most %v", took, takeoverBound)
	}
	if owned > 0 && w.timesTaken(endedSession) == ended {
		w.violate("no node ended the session of %s after its crash", lost.name)
	}
	w.log.Info("a crashed node was replaced", "took", time.Since(began))
	lost.start()
	return w.eventually("the cluster is healthy after a takeover", w.operator.healthy)
}

// noStaleSessions returns an error if an exited process has a session. A restored snapshot brings
// such sessions back with their locks, and no node can acquire those locks until the sessions expire.
func (w *world) noStaleSessions(ctx context.Context) error {
	sessions, err := w.consul.Connect(clusterName, 0).Sessions(ctx)
	if err != nil {
		return err
	}
	for _, m := range w.members() {
		delete(sessions, m.last().consul.Incarnation())
	}
	if len(sessions) > 0 {
		return fmt.Errorf("%d exited processes have sessions", len(sessions))
	}
	return nil
}

// Excerpt counts the excerpts that omit some of the locks.
func (a authority) Excerpt(ctx context.Context, shards []uint32) (cluster.Table, error) {
	t, err := a.Client.Excerpt(ctx, shards)
	if err == nil && t.Record != nil && len(shards) < int(t.Record.Shards) {
		a.world.take(tableExcerpt)
	}
	return t, err
}
