package actors

import (
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/messaging"
)

// Messages are interleaved with calls and commits. A shard works in cycles, and each cycle handles
// the calls and events that arrived before the cycle started. Within a cycle, messages go first,
// which slows senders down to the pace of their receivers. Two limits keep messages from running
// forever:
//
//   - Once a cycle has run cycleMessages turns for messages, any newly sent message waits for the
//     next cycle.
//   - Once the sweeper has ticked, all messages wait for the next cycle.
//
// A chain is a series of messages, each sent without a delay by the handler of the previous
// message. A chain that is longer than MailLimits.Chain is a runaway, and is reported. While the node also gets calls, a
// runaway "rests" (pauses briefly) at intervals, because a few of them would take all processors. A chain of reminders
// usually comes from a wrong due time, so it always rests.

const (
	cycleMessages = 64
	// A runaway chain pauses for the duration runawayRest each time it has grown by runawayBurst
	// messages.
	runawayBurst = 256
	runawayRest  = time.Millisecond
	// callsLast is how long runaways rest after a call.
	callsLast = 100 * time.Millisecond
	// RunUntilIdle gives up on a chain that is endlessChain times as long as MailLimits.Chain.
	endlessChain = 100
)

// mailPace tracks the messages that a shard has processed in a row.
type mailPace struct {
	cycle  uint64 // the cycle of the shard's mailbox that the next three fields describe
	tick   uint64 // Runtime.sweeper.ticks at the cycle's first message
	turns  int
	newest uint64 // the last number that the shard had issued when the field turns reached cycleMessages
	// deliveriesFrom is the first cycle in which deliveries are accepted again.
	deliveriesFrom uint64
	// chain is the length of the chain that the running turn continues. The field is 0 outside of a
	// message's turn.
	chain   uint32
	resting int // the number of calls that are delayed because their runaway chain is resting
}

// recentCalls tells runaways whether the node gets calls. Any goroutine may use it.
type recentCalls struct {
	arrived atomic.Bool  // since a runaway last looked
	until   atomic.Int64 // in Unix milliseconds
}

func (r *recentCalls) note() {
	if !r.arrived.Load() { // most nodes have no runaway, so the cache line is only read
		r.arrived.Store(true)
	}
}

// chain returns the length of the chain that the running turn continues.
func (ml *mail) chain() uint32 { return ml.pace.chain }

// Runaway is a grain whose messages keep causing further messages without a delay.
type Runaway = messaging.Runaway

// Runaways returns the runaways of the last minute, at most one for each shard.
func (r *Runtime) Runaways() (found []Runaway) {
	for _, s := range r.shards {
		found = s.runaways.AppendRecent(found)
	}
	return found
}

// postpone reports whether the message must let other work go first. If so, postpone has arranged
// for c to run again later.
func (ml *mail) postpone(ib *inbox, msg *message, c *call) bool {
	s := ml.shard
	p := &ml.pace
	switch {
	case ml.cycleIsOver(msg):
		if msg.GetOriginShard() != s.id && msg.GetFailures() == 0 {
			p.deliveriesFrom = s.box.cycle + 2 // keep other shards from adding to the backlog
		}
		s.box.yield(c)
	case ml.awaitFlow(ib, c):
	case ml.isRunaway(msg) && ml.mustRest(msg):
		p.resting++
		s.activation.postAfter(runawayRest, func() {
			p.resting--
			s.box.ready.push(c)
		})
	default:
		return false
	}
	ib.deferTurn(c)
	return true
}

// mustRest reports whether a runaway pauses before the message that ends a burst.
func (ml *mail) mustRest(msg *message) bool {
	if msg.rested {
		return false
	}
	msg.rested = true
	s := ml.shard
	calls := &s.rt.mail.calls
	isFirst := int64(msg.chain) < int64(s.rt.cfg.Mail.Chain)+runawayBurst // the call that has started the chain does not count
	if calls.arrived.Swap(false) && !isFirst {
		calls.until.Store(s.now() + callsLast.Milliseconds())
	}
	if msg.reminder || s.now() < calls.until.Load() {
		return true
	}
	if !s.box.onDispatcher() { // the dispatcher yields by itself
		runtime.Gosched() // or the next call would have to wait for the scheduler's preemption
	}
	return false
}

// deferTurn makes c the inbox's next turn.
func (ib *inbox) deferTurn(c *call) {
	c.assign(inboxTurn{}) // the timer, if any, has been dealt with
	ib.called = true
	ib.caller = c
}

// cycleIsOver counts a turn, and reports whether the message must wait for the next cycle.
func (ml *mail) cycleIsOver(msg *message) bool {
	s := ml.shard
	p, tick := &ml.pace, s.rt.sweeper.ticks.Load()
	if p.cycle != s.box.cycle {
		p.cycle = s.box.cycle
		p.tick = tick
		p.turns = 0
	}
	p.turns++
	if p.turns == cycleMessages {
		p.newest = s.numbers.latest()
	}
	return tick != p.tick || (p.turns > cycleMessages && msg.number > p.newest)
}

// isRunaway reports whether the message belongs to a runaway and is the last one of a burst of
// runawayBurst messages.
func (ml *mail) isRunaway(msg *message) bool {
	return int64(msg.chain) >= int64(ml.shard.rt.cfg.Mail.Chain) && msg.chain%runawayBurst == 0
}

// reportRunaway records that g is processing a message of a runaway. It warns only of a reminder, because a ring or a
// loop of ordinary messages is usually intended. If the chain seems
// endless, reportRunaway also fails the waiting calls of RunUntilIdle.
func (ml *mail) reportRunaway(g *grain, msg *message) {
	s := ml.shard
	name := g.kind.kind.Name()
	if s.runaways.Note(Runaway{Kind: name, Key: g.key, Method: msg.GetMethod(), Reminder: msg.GetDueAtMs() != 0}) {
		s.rt.log.Warn("runaway chain of messages: each one sends the next without a delay; check the period of the grain's reminder",
			slog.String("kind", name), slog.String("key", g.key), slog.String("method", msg.GetMethod()), slog.Any("messages", msg.chain))
	}
	if int(msg.chain/endlessChain) >= s.rt.cfg.Mail.Chain && s.idleWaiters.any() {
		s.idleWaiters.end(idleResult{err: fmt.Errorf("%s of %s/%s continues a chain of %d messages that were each sent without a delay", msg.GetMethod(), name, g.key, msg.chain)})
	}
}

// reportEndless fails the waiting calls of RunUntilIdle if as many messages wait at a grain as an endless chain has. Their job
// would use up the memory of a test long before any chain is that long.
func (ml *mail) reportEndless(g *grain, waiting int) {
	if s := ml.shard; waiting/endlessChain >= s.rt.cfg.Mail.Chain && s.idleWaiters.any() {
		s.idleWaiters.end(idleResult{err: fmt.Errorf("%d messages wait at %s/%s, and its senders do not stop", waiting, g.kind.kind.Name(), g.key)})
	}
}
