package actors

// The calls and messages that wait for a busy or held grain run in the order of their arrival. When the grain
// becomes free, the waiting calls are resumed before anything else. Each first yields to the messages that were
// already due when it arrived. The calls of transactions have another order; see holds_lines.go.

// arrival is the moment at which a call first found its grain busy. The zero value means that the
// call has never found its grain busy.
type arrival struct {
	number uint64 // messages that arrived later have higher numbers
	at     int64  // by the shard's clock
	// passed is the number of the last message to which the call has yielded.
	passed uint64
}

// noteArrival is called when a call begins to wait for its grain.
func (ml *mail) noteArrival(c *call) {
	if s := ml.shard; c.arrival.number == 0 {
		c.arrival = arrival{number: s.numbers.next(), at: s.now()}
	}
}

// before returns the first message that was ready to run when a call arrived, or nil.
func (ib *inbox) before(a arrival) (found *message) {
	ib.each(func(msg *message) bool {
		if msg.number < a.number && msg.GetNextAtMs() <= a.at {
			found = msg
		}
		return found == nil && msg.number < a.number
	})
	first := ib.agenda.First()
	if first != nil && first.number < a.number && first.GetNextAtMs() <= a.at && (found == nil || first.number < found.number) {
		return first
	}
	return found
}

// runEarlierFirst reports whether a message arrived before the call c, which has waited for its
// busy grain. If so, runEarlierFirst queues the message's turn, and queues c directly after that
// turn.
func (ml *mail) runEarlierFirst(g *grain, c *call) bool {
	ib := g.inbox()
	if ib == nil || !ib.read {
		return false
	}
	msg := ib.before(c.arrival)
	if msg == nil || msg.number == c.arrival.passed { // no earlier message, or one that cannot run now, for example during a pause
		return false
	}
	first := ml.shard.queueBefore(c, g.key, inboxTurn{})
	first.arrival = c.arrival // so that it runs the message that precedes c
	ib.called = true
	ib.caller = first
	c.arrival.passed = msg.number
	c.client = nil
	c.grain = g
	g.extra.pins++
	return true
}
