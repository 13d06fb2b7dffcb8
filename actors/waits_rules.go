package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/internal/security/permit"
)

// A call from the web may lose its rights while it waits. So before it wakes, the shard confirms its permit; see package
// permit. The call stays parked meanwhile, so that it keeps its place and can end like any other.

// confirmTimeout limits the reads for one permit.
const confirmTimeout = 3 * time.Second

// pendingWake is a wake-up that waits for the confirmation of its own call's permit, or of an earlier one at its grain.
type pendingWake struct {
	call           *call // nil once the call is no longer parked
	decided, valid bool
}

// wakePermitted wakes a call that waits for a change, or ends it if its permit has lapsed. The calls of a grain wake in
// the order in which they were passed, because they may compete.
func (wt *waits) wakePermitted(c *call) {
	p := &c.parking
	g, info := p.grain, c.info
	if p.pending != nil {
		return
	}
	if !info.HasPermit() && len(wt.parked.pending[g]) == 0 {
		wt.wake(c)
		return
	}
	w := &pendingWake{call: c, decided: !info.HasPermit(), valid: true}
	p.pending = w
	p.woken = true // if the call ends, the next one of its group must see the change
	if wt.parked.pending == nil {
		wt.parked.pending = make(map[*grain][]*pendingWake)
	}
	wt.parked.pending[g] = append(wt.parked.pending[g], w)
	if w.decided {
		return
	}
	invoker := wt.shard.rt.cfg.Invoker
	p.activation.inBackground(confirmTimeout, func(ctx context.Context) func() {
		valid := permit.Confirm(ctx, invoker, info)
		return func() {
			w.decided, w.valid = true, valid
			wt.wakeDecided(g)
		}
	})
}

// wakeDecided finishes the pending wake-ups of a grain, up to the first that is undecided.
func (wt *waits) wakeDecided(g *grain) {
	pending := wt.parked.pending
	for len(pending[g]) > 0 {
		w := pending[g][0]
		if !w.decided {
			return
		}
		pending[g] = pending[g][1:]
		switch {
		case w.call == nil:
		case w.valid:
			wt.wake(w.call)
		default:
			wt.endParked(w.call, permit.ErrLapsed)
		}
	}
	delete(pending, g)
}
