package actors

// The turn of a message that lacks an entry runs again on its own goroutine, where it keeps its pages and its effects in memory.
// Any number of messages can be due at once, so a shard runs only as many of them as it loads grains of an unknown size. The
// others wait as for a slot, but briefly, and so without an entry in the stored queue; see waits_slots.go.

const (
	leastReruns = 4
	// listedReruns limits the grains that a shard resumes by itself. The others continue when their timers fire.
	listedReruns = 4096
)

// messageReruns has the reruns of a shard's messages.
type messageReruns struct {
	running int
	waiting []idleInbox
}

func (wt *waits) freeReruns() int {
	return max(leastReruns, wt.shard.residents.firstLength()) - wt.reruns.running
}

// awaitRerun makes a message wait until the shard has fewer reruns. The grain must be dirty.
func (wt *waits) awaitRerun(g *grain, msg *message) {
	g.inbox().slotWait = &slotWait{number: msg.number, until: wt.shard.now() + waitTimer, forRerun: true}
	if len(wt.reruns.waiting) < listedReruns {
		wt.reruns.waiting = append(wt.reruns.waiting, idleInbox{kind: g.kind, key: g.key})
	}
}

// resumeReruns gives waiting messages another turn, unless the last ones may still be waiting for theirs. The end of a turn, a
// load or a rerun causes another call.
func (wt *waits) resumeReruns() {
	s, waiting := wt.shard, wt.reruns.waiting
	if len(waiting) == 0 || s.residents.awaitsLoad() || s.mail.suspended() {
		return
	}
	n := min(max(wt.freeReruns(), 0), len(waiting))
	for _, one := range waiting[:n] {
		g, index := one.grain(), s.rt.catalog.StoredIndex(one.kind.kind.Name())
		if g == nil || g.inbox() == nil {
			s.queue(index, one.key, inboxTurn{}, nil)
			continue
		}
		if ib := g.inbox(); ib.slotWait != nil && ib.slotWait.forRerun {
			ib.slotWait = nil
		}
		s.mail.scheduleTurn(index, g)
	}
	clear(waiting[:n])
	wt.reruns.waiting = waiting[n:]
}
