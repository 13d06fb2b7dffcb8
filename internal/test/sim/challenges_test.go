package sim_test

import (
	"context"
	"time"

	"github.com/quern-io/quern/cluster"
)

// checkChallenges makes a running node unreachable in several ways. The node must keep its session for
// as long as it can reach Consul. Each fault is too short for a health check or the store to give up.
func (w *world) checkChallenges(m *machine) bool {
	const lasts, rest = 600 * time.Millisecond, 2 * time.Second
	pass(rest) // a node that is still backing off from Consul would answer late
	faults := []struct {
		name   string
		inject func(peer string) (heal func())
	}{
		{"a firewall rejects connections to it", func(peer string) func() { return w.network.Reject(peer, m.ip) }},
		{"a firewall rejects its connections", func(peer string) func() { return w.network.Reject(m.ip, peer) }},
		{"its connections are reset during a pause", func(peer string) func() {
			w.network.Reset(peer, m.ip)
			return m.last().pause()
		}},
		{"its connections are reset by a one-way cut", func(peer string) func() {
			w.network.Reset(peer, m.ip)
			return w.network.Cut(m.ip, peer, false)
		}},
	}
	for _, f := range faults {
		before := w.timesTaken(endedSession)
		for _, peer := range w.addresses(m.ip) {
			time.AfterFunc(lasts, f.inject(peer))
		}
		pass(lasts + rest)
		if w.timesTaken(endedSession) > before {
			w.violate("the session of a running node was ended after this fault of %s: %s", m.name, f.name)
		}
	}
	return w.eventually("the cluster is healthy after challenges", w.operator.healthy)
}

func (w *world) timesTaken(p path) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.taken[p]
}

// PutChallenge counts the answers to challenges.
func (a authority) PutChallenge(ctx context.Context, member cluster.Incarnation) (uint64, error) {
	index, err := a.Client.PutChallenge(ctx, member)
	if err == nil && member == (cluster.Incarnation{}) {
		a.world.take(answeredChallenge)
	}
	return index, err
}

// EndSession counts the sessions that were ended after a challenge.
func (a authority) EndSession(ctx context.Context, s cluster.Session) error {
	err := a.Client.EndSession(ctx, s)
	if err == nil {
		a.world.take(endedSession)
	}
	return err
}
