package actors

import (
	"cmp"
	"log/slog"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// The inbox of a dropped kind first waits like that of a stand-in, because other nodes may still serve the kind, and
// the deployment may be rolled back. Once its timer has been due for droppedGrace, the inbox ends. The grain's own work
// is then canceled, as if the grain had been deleted. The messages of other grains return to their senders as refusals,
// so that none is lost.

// droppedGrace is how long the work of a dropped kind waits for that kind to return, in milliseconds.
const droppedGrace = int64(24 * time.Hour / time.Millisecond)

func (g *grain) ofDroppedKind() bool {
	_, ok := g.kind.kind.(catalog.Dropped)
	return ok
}

// endInbox empties an inbox of a dropped kind. If the commit is full first, a later turn continues.
func (ml *mail) endInbox(g *grain, ib *inbox, kindIndex int) {
	s, name := ml.shard, g.kind.kind.Name()
	if ib.size() > 0 && s.rt.mail.notices.first(notice{kind: name, method: "$end"}) {
		s.rt.log.Info("canceling the reminders and tasks of a dropped kind, and returning its messages", slog.String("kind", name))
	}
	s.gate.markDirty(g) // the commit deletes the timer
	s.gate.requireAll() // a message must leave the inbox together with its refusal
	ib.ending = false
	for msg := range ib.remaining {
		ml.endMessage(g, ib, msg)
		if s.gate.full() {
			ib.ending = true
			ml.scheduleTurn(kindIndex, g)
			return
		}
	}
}

// remaining yields the messages that an ending inbox can deal with, whether or not they are due. The caller must
// remove or refuse each one.
func (ib *inbox) remaining(yield func(*message) bool) {
	for _, msg := range slices.Collect(ib.schedule.All) {
		if !yield(msg) {
			return
		}
	}
	for {
		msg := ib.next(math.MaxInt64)
		if msg == nil || !yield(msg) {
			return
		}
	}
}

func (ml *mail) endMessage(g *grain, ib *inbox, msg *message) {
	s := ml.shard
	why := failure.New(failure.UnknownKind, "the program has dropped kind %s", g.kind.kind.Name())
	s.crashes.Forget(g.storedAddress(), &msg.MessageRecord)
	switch {
	case msg.isEntry():
		s.subscriptions.refused(g, msg, why)
	case msg.ofFeed():
		if msg.publishes() || !s.subscriptions.intercept(g, ib, msg) {
			ml.discard(g, ib, msg)
		}
	case msg.sentBy(g), msg.GetRefusal() != nil:
		ml.discard(g, ib, msg)
	default:
		ml.remove(g, ib, msg)
		ml.sendBack(msg.forward(), why)
	}
}

// knowsEnded reports whether a grain whose kind the node does not serve may say that the message or the resumable work
// with an ID has ended, if its inbox lacks that ID. Other grains then delete the results of its calls. Only the kind
// could find resumable work in a state, so such work ends droppedGrace after the activation was first asked about any.
func (ml *mail) knowsEnded(g *grain, id string) bool {
	if !g.ofDroppedKind() {
		return false
	}
	if !strings.HasPrefix(id, kind.TaskPrefix) || g.size() == 0 {
		return true
	}
	now := ml.shard.now()
	ml.droppedWorkEnds = cmp.Or(ml.droppedWorkEnds, now+droppedGrace)
	return now >= ml.droppedWorkEnds
}
