package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/keyspace"
)

// A grain that has more to send than fits into a turn runs a loop: it sends some messages, and one more to itself. No
// caller waits for such a turn, so nobody can be told to back off. Instead the loop is held: the grain's undelayed
// messages to itself wait while its recipients are behind. Its calls, reminders, results of tasks and refusals go on,
// and so do the messages of other grains.
//
// The recipients are behind if many of the grain's messages are still in transit, or if one recipient has a backlog.
// Others may keep that backlog large for ever, so the loop also goes on once the recipient has reached its last messages.
// A loop is held only while that recipient, or the transit, makes progress. So a stuck recipient delays a broadcast
// once, by messaging.StuckAfter, and grains that hold each other's loops cannot deadlock.
//
// A held loop polls, because the recipient may be on another node. The hold is not stored. After a reload, the loop
// runs one turn, and is held again.

const (
	// The pause between two polls grows from firstPoll to lastPoll.
	firstPoll = time.Millisecond
	lastPoll  = sweepEvery
	// unheldMessages is the number of messages that a loop may add to backlogs before it is held.
	unheldMessages = 32
	// stuckTransitFor is how long a loop ignores messages in transit that have made no progress, in milliseconds.
	stuckTransitFor = int64(30 * time.Second / time.Millisecond)
)

// heldLoop is the state of a loop that is held, or has been. Times are on the shard's clock.
type heldLoop struct {
	held  bool
	pause time.Duration
	// recipient had the largest backlog when the grain last sent to it. Its key is empty if there was none.
	recipient kind.Address
	// added counts the messages of the turns that have sent to a backlog since the last hold. The last was at addedAt.
	added   int
	addedAt int64
	// fewest is the lowest number of messages in transit since the hold began, which was reached at movedAt.
	fewest  int
	movedAt int64
	// Until stuckUntil, the transit holds the loop only if it has fallen below fewest.
	stuckUntil int64
}

// continuesLoop reports whether a message in g's inbox is one that g has sent to itself without a delay.
func (msg *message) continuesLoop(g *grain) bool {
	return msg.GetDueAtMs() == 0 && msg.GetRefusal() == nil && msg.sentBy(g)
}

// holdsLoop reports whether the grain's undelayed messages to itself must wait. They do not if many have gathered,
// because the grain would soon be unable to send any.
func (ib *inbox) holdsLoop() bool {
	return ib.loop != nil && ib.loop.held && ib.own.n < mailLimit/2 && ib.own.bytes < mailBytes/2
}

// paceLoop holds the loop of a grain whose turn has sent some messages, if their recipients are behind.
func (ml *mail) paceLoop(g *grain, ib *inbox, sent []kind.Message) {
	s := ml.shard
	if ib.looping == 0 || s.rt.cfg.Now != nil { // no simulated time would pass while a test waits for the loop
		return
	}
	recipient, sendsOut := ml.slowestRecipient(g, sent)
	if !sendsOut || (recipient.Key == "" && !ml.transitIsBehind(ib)) {
		return
	}
	if ib.loop == nil {
		ib.loop = new(heldLoop)
	}
	loop := ib.loop
	if recipient.Key != "" {
		loop.added += len(sent)
		loop.addedAt = s.now()
		if loop.added >= unheldMessages {
			loop.recipient = recipient
		}
	}
	if loop.held {
		return
	}
	if transit := ml.inTransit(ib); s.now() >= loop.stuckUntil || transit < loop.fewest {
		loop.fewest, loop.movedAt = transit, s.now()
		loop.stuckUntil = 0
	}
	loop.pause = 0
	ml.pollLoop(g, ib)
}

// pollLoop decides whether a loop stays held, and if so arranges for the next poll.
func (ml *mail) pollLoop(g *grain, ib *inbox) {
	s, loop := ml.shard, ib.loop
	if loop.recipient.Key != "" {
		if n, reached := ml.movingBacklog(loop.recipient); n == 0 || reached > loop.addedAt {
			loop.recipient = kind.Address{}
			loop.added = 0
		}
	}
	ml.settle()
	loop.held = ml.awaitsTransit(ib) || loop.recipient.Key != ""
	if !loop.held {
		return
	}
	loop.pause = backoff.Grow(loop.pause, firstPoll, lastPoll)
	s.activation.postAfter(loop.pause, func() {
		if g.is(dropped) || g.inbox() != ib {
			return
		}
		ml.pollLoop(g, ib)
		if ib.next(s.now()) != nil { // also a reminder, because the inbox's timer has fired for the held message
			ml.scheduleTurn(s.rt.catalog.StoredIndex(g.kind.kind.Name()), g)
		}
	})
}

// awaitsTransit reports whether a loop must wait for messages in transit.
func (ml *mail) awaitsTransit(ib *inbox) bool {
	now, loop := ml.shard.now(), ib.loop
	if loop.stuckUntil != 0 || !ml.transitIsBehind(ib) {
		return false
	}
	if transit := ml.inTransit(ib); transit < loop.fewest || ml.suspended() {
		loop.fewest, loop.movedAt = transit, now
	}
	if now-loop.movedAt >= messaging.StuckAfter.Milliseconds() {
		loop.stuckUntil = now + stuckTransitFor
	}
	return loop.stuckUntil == 0
}

// inTransit returns the number of a grain's messages in the outbox. Messages that pass between shards in memory
// are not counted by sender, so all of those count.
func (ml *mail) inTransit(ib *inbox) int {
	return ib.away.Messages + int(ml.shard.rt.mail.dispatcher.local.n.Load())
}

func (ml *mail) transitIsBehind(ib *inbox) bool {
	transit := ml.inTransit(ib)
	return transit >= mailLimit || ib.away.Bytes >= mailBytes/2 || (transit > 0 && ml.crowded())
}

// slowestRecipient returns the recipient that has the largest moving backlog, if any has one. It also reports whether
// any of the messages goes to another grain at once.
func (ml *mail) slowestRecipient(g *grain, sent []kind.Message) (slowest kind.Address, sendsOut bool) {
	rt, largest := ml.shard.rt, 0
	for i := range sent {
		to, ok := rt.undelayedRecipient(&sent[i])
		if !ok || (to.Key == g.key && to.Kind == g.kind.kind.Name()) {
			continue
		}
		sendsOut = true
		if !rt.mail.anyBacklog() {
			break
		}
		if n, _ := ml.movingBacklog(to); n > largest {
			slowest, largest = to, n
		}
	}
	return slowest, sendsOut
}

// movingBacklog returns the size of a grain's backlog, or 0 if the grain has none or is stuck. For the second result,
// see Backlog.Reached.
func (ml *mail) movingBacklog(at kind.Address) (size int, reached int64) {
	rt := ml.shard.rt
	remote := rt.mail.dispatcher.backlogs.Find(keyspace.Shard(at.Key, uint32(len(rt.shards))), at)
	here := rt.mail.backlogs.Find(at)
	return max(here.Moving(), int(remote.GetMoving())), max(here.Reached, remote.GetReachedMs())
}
