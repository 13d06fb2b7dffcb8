package sim_test

import (
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/handles"
)

// forgetNode makes the operator overlook a node during a restore, if there is a spare machine to take its
// place. The node keeps running, is paused, or is cut off from Consul. The returned function lets the
// node go on, checks that it stays out of the restored cluster, and stops it.
func (o *operator) forgetNode() (spare *machine, check func() bool) {
	w, d := o.world, newDice(o.world.seed, 611)
	i := slices.IndexFunc(w.machines, func(m *machine) bool { return !m.member.Load() })
	if i < 0 {
		return nil, func() bool { return true }
	}
	spare = w.machines[i]
	spare.upgraded.Store(true)
	spare.disk.replace()

	p, state := oneOf(d, w.members()...).last(), oneOf(d, "running", "running", "paused", "cut off")
	w.log.Info("the operator forgets a node", "node", p.name, "state", state)
	w.take(forgottenNode)
	p.member.Store(false)
	resume := p.consul.Heal
	switch state {
	case "paused":
		resume = p.pause()
	case "cut off":
		p.consul.Cut()
	}
	return spare, func() bool {
		defer p.crash(0)
		resume()
		pass(5 * time.Second)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if _, err := handles.NewCounter(p.node.Load(), "forgotten").Add(ctx, 1); err == nil {
			w.violate("the forgotten node %s acknowledges a write", p.name)
		}
		return w.eventually("the cluster is healthy beside a forgotten node", o.healthy)
	}
}
