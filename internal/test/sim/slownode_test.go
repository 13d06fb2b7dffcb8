package sim_test

import (
	"context"
	"fmt"
	"slices"
	"time"
)

const (
	// sickDelay is what checkSlowNode adds to each sync of the slow disk, or to each round trip over the slow links.
	sickDelay = 400 * time.Millisecond
	// asideBound is the time within which that node must stop delaying writes.
	asideBound = 30 * time.Second
)

// checkSlowNode checks that one slow disk, or one node's slow links to the others, soon delay no write, that
// the node does not lead, and that it returns after the repair.
func (w *world) checkSlowNode(l *load) bool {
	if !w.uses(slowNode) {
		return true
	}
	members := w.members()
	slow := members[max(0, slices.IndexFunc(members, (*machine).leads))]
	dice := newDice(w.seed, 0)
	if dice.oneIn(2) {
		slow = members[len(members)-1]
	}
	part, delay := "disk", slow.delayDisk
	clients := len(l.clients)
	if dice.oneIn(2) {
		part, delay = "links", slow.delayLinks
		clients = 1 // others may send all their calls through the slow node
	}
	w.log.Info("a node becomes slow", "node", slow.name, "part", part, "leads", slow.leads())
	repair := delay()
	err := poll(asideBound, 250*time.Millisecond, func(ctx context.Context) error {
		began := time.Now()
		err := eachKey(keyOfEachShard(w.shards, 0), func(i int, key string) error {
			return l.increment(ctx, i%clients, key)
		})
		if took := time.Since(began); err == nil && (took >= sickDelay || slow.leads()) {
			return fmt.Errorf("the writes take %v, and the node leads: %t", took, slow.leads())
		}
		return err
	})
	repair()
	w.log.Info("the slow node is repaired", "node", slow.name, "err", err)
	if err != nil {
		w.violate("%s does not step aside with its slow %s: %v", slow.name, part, err)
	}
	return w.eventually("the cluster is healthy after a slow node", w.operator.healthy)
}

func (m *machine) delayDisk() (repair func()) {
	m.disk.slowBy.Add(int64(sickDelay))
	return func() { m.disk.slowBy.Add(-int64(sickDelay)) }
}

func (m *machine) delayLinks() (repair func()) {
	var heals []func()
	for _, other := range m.world.members() {
		if other != m {
			heals = append(heals, m.world.network.Delay(m.ip, other.ip, sickDelay))
		}
	}
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}
