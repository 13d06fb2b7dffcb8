package sim_test

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/handles"
)

const (
	// linkBound is the time within which the cluster must get around a bad link or a node with bad links.
	linkBound = 15 * time.Second
	// linkWatch is how long the fault lasts after that.
	linkWatch = 6 * time.Second
)

// A linkFault breaks the link between a victim and another machine in some way.
type linkFault struct {
	name   string
	inject func(w *world, victim, other string) (heals []func())
}

var linkFaults = []linkFault{
	{"a cut", func(w *world, victim, other string) []func() {
		return []func(){w.network.Cut(victim, other, true), w.network.Cut(other, victim, true)}
	}},
	{"a one-way cut", func(w *world, victim, other string) []func() { return []func(){w.network.Cut(victim, other, true)} }},
	{"refused incoming connections", func(w *world, victim, other string) []func() { return []func(){w.network.Reject(other, victim)} }},
	{"refused outgoing connections", func(w *world, victim, other string) []func() { return []func(){w.network.Reject(victim, other)} }},
	{"lost large frames", func(w *world, victim, other string) []func() {
		return []func(){w.network.LoseLarge(victim, other, 1400), w.network.LoseLarge(other, victim, 1400)}
	}},
	{"lost incoming large frames", func(w *world, victim, other string) []func() {
		return []func(){w.network.LoseLarge(other, victim, 1400)}
	}},
}

// badLinks is a linkFault among the other faults of a storm.
var badLinks = fault{"bad links", func(s strike) bool {
	_, heals := s.breakLinks(newDice(uint64(s.variant), 0), s.victim, s.second)
	return s.until(heals...)
}}

// breakLinks draws a fault for the victim's link to the second machine, or for its links to all other nodes.
func (w *world) breakLinks(d dice, victim, second *machine) (what string, heals []func()) {
	f := oneOf(d, linkFaults...)
	if d.oneIn(2) {
		return fmt.Sprintf("%s between %s and %s", f.name, victim.name, second.name), f.inject(w, victim.ip, second.ip)
	}
	for _, other := range w.machines {
		if other != victim {
			heals = append(heals, f.inject(w, victim.ip, other.ip)...)
		}
	}
	return fmt.Sprintf("%s between %s and all others", f.name, victim.name), heals
}

// checkBadLinks checks that the cluster makes progress while a linkFault lasts, and is whole after the repair.
func (w *world) checkBadLinks() bool {
	members := w.members()
	if !w.uses(lastingLinks) || len(members) < 3 {
		return true
	}
	d := newDice(w.seed, 31)
	at := d.IntN(len(members))
	if d.oneIn(3) {
		at = max(0, slices.IndexFunc(members, (*machine).leads))
	}
	what, heals := w.breakLinks(d, members[at], members[(at+1+d.IntN(len(members)-1))%len(members)])
	w.log.Info("links become bad", "fault", what)
	pass(linkBound)
	for end := time.Now().Add(linkWatch); time.Now().Before(end) && !w.failed(); pass(linkWatch / 3) {
		if err := w.readyNodesServe(); err != nil {
			w.violate("no progress during %s: %v", what, err)
		}
	}
	for _, heal := range heals {
		heal()
	}
	return w.eventually("the cluster is healthy after bad links", w.operator.healthy)
}

// readyNodesServe returns an error unless all nodes but one are ready, and each of those can write to every shard.
func (w *world) readyNodesServe() error {
	var unready []error
	for _, m := range w.members() {
		p := m.last()
		n := p.node.Load()
		if n == nil {
			return fmt.Errorf("%s is not running", m.name)
		}
		if err := p.backend.Ready(); err != nil {
			unready = append(unready, fmt.Errorf("%s: %w", m.name, err))
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		err := eachKey(keyOfEachShard(w.shards, 64), func(_ int, key string) error { // enough for large frames
			_, err := handles.NewCounter(n, key).Add(ctx, 1)
			return err
		})
		cancel()
		if err != nil {
			return fmt.Errorf("%s is ready, but fails a write: %w", m.name, err)
		}
	}
	if len(unready) > 1 {
		return fmt.Errorf("several nodes are not ready: %v", unready)
	}
	return nil
}
