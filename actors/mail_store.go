package actors

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// This file stores inboxes, and drops idle ones from memory. mail_load.go loads them.

// inboxIdleTime is how long an idle inbox stays in memory after its last change, in milliseconds.
const inboxIdleTime = int64(10 * time.Second / time.Millisecond)

// idleInbox is an inbox that may have nothing to do for a long time. It does not keep an evicted grain in memory.
type idleInbox struct {
	kind  *kindGrains
	key   string
	since int64
}

// grain returns nil if the grain has been evicted.
func (r idleInbox) grain() *grain { return r.kind.grains.Get(r.key) }

// grainCommitted follows the commit of a grain.
func (ml *mail) grainCommitted(g *grain) {
	if ib := g.inbox(); ib != nil {
		ml.noteIdle(g)
		if ib.overflow != nil {
			ml.refillAfterCommit(g, ib.overflow)
		}
	}
}

// noteIdle adds an inbox that has messages to the list that evictIdle checks later.
func (ml *mail) noteIdle(g *grain) {
	if ib := g.inbox(); ib != nil && ib.size() > 0 && !ib.idle {
		ib.idle = true
		ml.idle = append(ml.idle, idleInbox{g.kind, g.key, ml.shard.now()})
		ml.publishIdle()
	}
}

// publishIdle tells the sweeper when to check the idle inboxes.
func (ml *mail) publishIdle() {
	next := int64(0)
	if len(ml.idle) > 0 {
		next = ml.idle[0].since + inboxIdleTime
	}
	publishCount(&ml.idleNext, next)
}

// idleDue reports whether evictIdle has work to do. Any goroutine may call it.
func (ml *mail) idleDue() bool {
	next := ml.idleNext.Load()
	return next != 0 && next <= ml.shard.clock.seen()
}

// evictIdle drops from memory the inboxes that have been idle for a while, for example because
// they hold only reminders for tomorrow. The inboxes are loaded again when they are needed.
func (ml *mail) evictIdle() {
	s := ml.shard
	now, n := s.now(), 0
	for ; n < len(ml.idle) && ml.idle[n].since+inboxIdleTime <= now; n++ {
		g := ml.idle[n].grain()
		if g == nil || g.inbox() == nil || !g.inbox().idle {
			continue
		}
		ib := g.inbox()
		ib.idle = false
		if ib.costly() || g.unserved() { // the inbox leaves memory together with its grain
			continue
		}
		if g.flags&(dirty|committing|loading|busy|held) != 0 || !ib.read || ib.called || ib.inUse() || (!s.outbox.Paused() && s.admission.admitInboxes() && host.Earlier(ib.due(now), now+inboxIdleTime) != now+inboxIdleTime) {
			ml.noteIdle(g)
			continue
		}
		s.residents.charge(-ib.weight())
		ml.forgetBacklog(g)
		g.extra.inbox = nil
		g.tidy()
		s.residents.measure(g)
	}
	ml.idle = slices.Delete(ml.idle, 0, n)
	if len(ml.idle) == 0 {
		ml.idle = nil
	}
	ml.publishIdle()
}

// looseMessage is a message for an inbox that is not in memory.
type looseMessage struct {
	*message

	kind, key string
}

func (ml *mail) addLoose(msg *message, kind, key string) {
	ml.loose = append(ml.loose, looseMessage{msg, kind, key})
	ml.shard.gate.charge(msg.bytes)
}

// encode adds to the commit the messages whose inboxes are not in memory, and the timers of overdue inboxes.
func (ml *mail) encode(f *commit.Buffer) error {
	for _, msg := range ml.loose {
		if err := ml.addMessage(f, kind.Address{Kind: msg.kind, Key: msg.key}, msg.message); err != nil {
			return err
		}
		ml.addTimer(f, keyID{msg.kind, msg.key}, msg.GetNextAtMs())
	}
	for id, due := range ml.overdue {
		ml.addTimer(f, keyID{id.Kind, id.Key}, due)
	}
	clear(ml.loose)
	ml.loose, ml.overdue = ml.loose[:0], nil
	if ml.unloaded != 0 {
		ml.unloaded = committing
	}
	return nil
}

// addTimer adds to the commit a timer for an inbox, which may have other timers.
func (ml *mail) addTimer(f *commit.Buffer, id keyID, due int64) {
	ml.shard.timers.Put(f, id.timer(record.TableMail, due))
}

// keptChanges is the longest list of changed messages that an inbox reuses for the next commit.
const keptChanges = 16 << 10

// encodeInbox adds the changed messages of a grain to the commit.
func (ml *mail) encodeInbox(f *commit.Buffer, g *grain, ib *inbox) error {
	s := ml.shard
	at, failed := g.inboxAddress(), false
	for _, msg := range ib.changed {
		msg.change = 0
		failed = failed || msg.failedOrRefused()
		if err := ml.addMessage(f, at, msg); err != nil {
			return err
		}
		if msg.GetTask() != nil {
			s.tasks.encodeEntry(f, g, msg)
		}
		if msg.value != nil && msg.inSchedule() { // the size of the request was only an estimate
			ib.remeasure(g, msg)
		}
	}
	if failed {
		ml.noteFailures(g, ib)
	}
	clear(ib.changed)
	ib.changed = ib.changed[:0]
	if cap(ib.changed) > keptChanges {
		ib.changed = nil
	}
	// As with idempotency results, a timer that fires too early is harmless, so such a timer need
	// not be rescheduled.
	due := ib.due(s.now())
	if ml.isExpiring(g, ib) {
		due = ml.dueWhileExpiring(g, ib)
	}
	if ib.slotWait != nil {
		due = s.waits.encodeSlotWait(f, g, ib, due)
	}
	if ib.timerUnsure && ib.timer == due {
		ib.timer = 0 // Write the timer again.
	}
	ib.timerUnsure = false
	if ib.timer == 0 || due == 0 || due < ib.timer || ib.timer <= s.now() {
		s.moveTimer(f, g, record.TableMail, &ib.timer, due)
	}
	return nil
}

// addMessage adds a record that writes a message, or deletes the message if it was removed from
// its inbox.
func (ml *mail) addMessage(f *commit.Buffer, inbox kind.Address, msg *message) (err error) {
	start := len(f.Arena)
	f.Arena = record.AppendMailKey(f.Arena, inbox.Kind, inbox.Key, msg.number)
	middle := len(f.Arena)
	if !msg.gone {
		if f.Arena, err = msg.encode(f.Arena); err != nil {
			return err
		}
		msg.stored = true
		ml.inboxes.Storing(inbox)
		ml.shard.failedMessages.Storing(inbox, &msg.MessageRecord)
	}
	f.Add(start, middle, msg.gone)
	return nil
}

// storeUnloaded makes the next commit store the new messages of a grain that could not be loaded.
func (ml *mail) storeUnloaded(g *grain) {
	ib := g.inbox()
	if ib == nil {
		return
	}
	ml.unloaded |= g.flags & committing
	at := g.address()
	for msg := range ib.all {
		if !msg.stored {
			ml.addLoose(msg, at.kind, at.key)
			ml.unloaded |= dirty
		}
	}
}

// delaysLoads reports whether a load that starts now could miss messages; see mail.unloaded.
func (ml *mail) delaysLoads() bool { return ml.unloaded != 0 }

// aliasMoves tracks the moves of mail.moveInbox since the last rollback.
type aliasMoves struct {
	reading map[record.TimerKey]bool // the timers whose inboxes are being read
	// taken holds the keys of the messages that have been moved. An inbox can have several timers,
	// and the read for one of them can find messages that the read for another has already found.
	taken map[string]bool
}

// moveInbox redelivers messages that were stored under an alias of their kind rather than under the
// kind's stored name. Such messages come from a node that does not know the kind, because that node
// stores messages under the name that the sender used.
func (ml *mail) moveInbox(t record.TimerKey) {
	s := ml.shard
	if ml.moves == nil {
		ml.moves = &aliasMoves{reading: make(map[record.TimerKey]bool), taken: make(map[string]bool)}
	}
	moves := ml.moves
	if moves.reading[t] {
		return
	}
	moves.reading[t] = true
	s.activation.readStore(func(ctx context.Context) func() {
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		page := inboxPage{maxMessages: inboxMessages / 4, maxBytes: 4 * mailBytes}
		broken, err := s.reader().scanInbox(ctx, keyID{t.Kind, t.Key}, &page)
		return func() {
			delete(moves.reading, t)
			// After a rollback, it is unknown which of the messages have moved, and the sweep starts again.
			if moves != ml.moves || (!s.ownership.is(serving) && !s.ownership.is(frozen)) {
				return
			}
			if err := cmp.Or(err, broken); err != nil {
				if !reported(err) {
					s.rt.log.ErrorContext(ctx, "cannot read messages", slog.String("kind", t.Kind), slog.String("key", t.Key), slog.Any("err", err))
				}
				return
			}
			if page.end == lastPage {
				s.gate.deleteRecord(record.AppendTimerKey(nil, t.Due, t.Class, t.Kind, t.Key))
				s.failedMessages.Note(kind.Address{Kind: t.Kind, Key: t.Key}, messaging.FailureSummary{})
			} else {
				s.timers.Again()
			}
			for _, msg := range page.messages {
				if key := record.AppendMailKey(nil, t.Kind, t.Key, msg.number); !moves.taken[string(key)] {
					moves.taken[string(key)] = true
					s.gate.deleteRecord(key)
					ml.deliver(ml.forward(msg), nil)
				}
			}
		}
	})
}
