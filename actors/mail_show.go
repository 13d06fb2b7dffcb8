package actors

import (
	"encoding/json"
	"errors"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/actors/internal/inspect"
	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// query handles the commands that list, drop or retry a grain's messages. These commands are the
// same for all kinds.
func (ml *mail) query(g *grain, c *call) (changed bool, err error) {
	s := ml.shard
	ib := g.inbox()
	if ib == nil || !ib.read || !s.outbox.Loaded() { // the outbox has the grain's sent messages, and the pause
		return false, errInboxUnread
	}
	command, _ := c.command.ProtoReflect().Interface().(*quernv1.GrainCommand)
	reply, _ := c.reply.ProtoReflect().Interface().(*quernv1.GrainReply)
	if command == nil || reply == nil {
		return false, failure.New(failure.UnknownMethod, "%T is not a request about messages", c.command)
	}
	var id string
	malformed := json.Unmarshal(command.GetRequest(), &id) != nil
	if g.unserved() && !ml.mayAnswer(g, ib, id) {
		return false, s.rt.catalog.Unknown(g.address().kind)
	}
	// If the grain denied having a message, other grains would delete the results of that message's calls.
	if id != "" && command.GetMethod() == invoke.GrainMessages && ib.overflow.size() > 0 && ib.find(id) == nil {
		return false, failure.New(failure.ConditionFailed, "message %q may be among the %d that wait on disk at %s/%s; first deal with those that quern grain show lists",
			id, ib.overflow.size(), g.address().kind, g.address().key)
	}
	reply.Encoding = quernv1.Encoding_ENCODING_JSON
	if command.GetMethod() == invoke.GrainMessages {
		reply.Reply, err = json.Marshal(ml.selectFromInbox(g, ib, id))
		return false, err
	}
	if malformed {
		return false, failure.New(failure.InvalidField, "the request must be a message ID in double quotes")
	}
	if id == crashes.CallsID && command.GetMethod() == invoke.GrainRetry {
		reply.Reply = []byte("{}")
		err := s.crashes.Release(g.storedAddress())
		if err == nil {
			s.gate.markDirtyExceptState(g) // so that the reply waits for the commit
		}
		return false, err
	}
	if msg := ib.find(id); msg != nil {
		if command.GetMethod() == invoke.GrainDrop && msg.endsSubscription() {
			return false, failure.New(failure.ConditionFailed, "message %s ends a subscription and cannot be dropped; if it fails, fix the OnRefusal handler", id)
		}
		if command.GetMethod() == invoke.GrainDrop && msg.GetMethod() == kind.MethodExpire && !g.unserved() {
			return false, failure.New(failure.ConditionFailed, "message %s expires a feed or a table, and cannot be dropped; to keep the entries, remove KeepFor", id)
		}
		if command.GetMethod() == invoke.GrainDrop && msg.owesCancellation() && msg.awaitsAttempt() && !g.unserved() {
			s.crashes.Forget(g.storedAddress(), &msg.MessageRecord)
			ml.cancelTask(g, msg)
		} else if command.GetMethod() == invoke.GrainDrop {
			ml.remove(g, ib, msg)
			s.crashes.Forget(g.storedAddress(), &msg.MessageRecord)
			s.subscriptions.confirm(msg) // without its acknowledgment, the publisher would wait forever
			ml.notifyDrop(g, msg)
			s.sweepIfDue(g) // the message may have delayed the expiry
		} else {
			ml.retry(g, ib, msg, c.kindIndex)
		}
		reply.Reply = []byte("{}")
		s.gate.markDirtyExceptState(g) // so that the reply waits for the commit
		return true, nil
	}
	if to, e, found := ml.findOutgoing(g, id); found && command.GetMethod() == invoke.GrainDrop {
		reply.Reply = []byte("{}")
		err := ml.dropOutgoing(g, to, e)
		return err == nil, err
	}
	if g.unserved() { // the message may be stored under another name of its kind
		return false, s.rt.catalog.Unknown(g.address().kind)
	}
	return false, failure.New(failure.InvalidField, "no message %q is waiting at %s/%s; run quern grain show to list the messages", id, g.kind.kind.Name(), g.key)
}

// find returns the message with the given ID, or nil. An ID that ends with message.tick matches a
// periodic reminder only while it is at that tick.
func (ib *inbox) find(id string) *message {
	plain, _, _ := strings.Cut(id, "@")
	_, digits, _ := strings.Cut(plain, "-")
	origin, err := strconv.ParseUint(digits, 36, 64)
	if err != nil {
		return nil
	}
	for _, messages := range []iter.Seq[*message]{slices.Values(ib.schedule.WithOrigin(origin)), ib.queues.messages} {
		for msg := range messages {
			if msg.GetOriginNumber() == origin && (msg.id() == id || msg.id()+msg.tick() == id) {
				return msg
			}
		}
	}
	return nil
}

// findOutgoing returns the message with the given ID that g has sent to another shard, and that shard.
func (ml *mail) findOutgoing(g *grain, id string) (_ uint32, _ outgoing, found bool) {
	for to, e := range ml.shard.outbox.All() {
		if msg := e.Message; msg.GetRefusal() == nil && msg.sentBy(g) && msg.id() == id {
			return to, *e, true
		}
	}
	return 0, outgoing{}, false
}

// dropOutgoing makes the next commit delete a message from the outbox.
func (ml *mail) dropOutgoing(g *grain, to uint32, e outgoing) error {
	s := ml.shard
	id := e.Message.id()
	err := s.outbox.Drop(to, e.Number)
	if errors.Is(err, messaging.ErrNotPaused) {
		return failure.New(failure.ConditionFailed, "message %s is being delivered to another shard; run quern grain pause before dropping it", id)
	}
	if err != nil {
		return failure.New(failure.Overloaded, "message %s is being sent; try again", id).After(time.Second)
	}
	s.gate.markDirtyExceptState(g) // so that the reply waits for the commit
	return nil
}

// retry makes a message due now, or sends the message again if it was refused. A refused entry of a
// feed is never sent again.
func (ml *mail) retry(g *grain, ib *inbox, msg *message, index int) {
	if msg.GetRefusal() != nil && !msg.ofFeed() {
		ml.remove(g, ib, msg)
		msg.Refusal = nil
		ml.route(ml.forward(msg), ib)
		return
	}
	ml.makeDue(g, msg, index)
}

func (ml *mail) makeDue(g *grain, msg *message, index int) {
	ml.shard.crashes.Unpark(g.storedAddress(), &msg.MessageRecord)
	msg.NextAtMs = max(1, ml.shard.now())
	ml.markChanged(g, msg)
	ml.scheduleTurn(index, g)
}

// id returns the ID under which operators see the message.
func (msg *message) id() string { return record.MessageID(&msg.MessageRecord) }

// A list of a grain's messages has at most maxListedMessages or listedBytes each of its queues, its schedule and its messages
// in transit.
const (
	maxListedMessages = 2000
	listedBytes       = 2 << 20
)

// listable returns the first of some messages that fit into a list.
func listable(messages []*message) []*message {
	size := 0
	for i, msg := range messages {
		if i == maxListedMessages || size >= listedBytes {
			return messages[:i]
		}
		size += msg.volume().bytes + len(msg.GetFailure())
	}
	return messages
}

// listed returns the messages to list, ordered by number. From a large inbox, it selects the failed and
// refused messages first, then the queued tasks, and then the messages that are due soonest.
func (ib *inbox) listed() []*message {
	queued := ib.queues.sorted()
	failed := slices.DeleteFunc(slices.Clone(queued), func(msg *message) bool { return !msg.failedOrRefused() })
	queued = append(failed, slices.DeleteFunc(queued, (*message).failedOrRefused)...)
	list := slices.Concat(listable(queued), listable(ib.byUrgency()))
	slices.SortFunc(list, byNumber)
	return list
}

// describeInbox describes the messages that wait at a grain, and the messages that the grain has
// sent but that have not been delivered yet.
func (ml *mail) describeInbox(g *grain, ib *inbox) []inspect.MessageInfo {
	s := ml.shard
	infos := []inspect.MessageInfo{}
	listed := ib.listed()
	for _, msg := range listed {
		infos = append(infos, ml.describe(g, msg))
	}
	var sent []*message
	for _, e := range s.outbox.All() {
		if e.Away == &ib.away {
			sent = append(sent, e.Message)
		}
	}
	for _, msg := range listable(sent) {
		one := ml.describe(g, msg)
		one.Status = "sent"
		one.DueAt = nil
		infos = append(infos, one)
	}
	for i := range infos {
		if one := &infos[i]; s.outbox.Paused() && one.Status != "refused" && one.Status != "failed" && one.Status != "running" {
			one.Status = "paused"
		}
	}
	if omitted := ib.size() + ib.overflow.size() + len(sent) - len(infos); omitted > 0 && len(infos) > 0 {
		infos[len(infos)-1].Omitted = omitted
	}
	return infos
}

func (ml *mail) describe(g *grain, msg *message) inspect.MessageInfo {
	s := ml.shard
	one := inspect.MessageInfo{
		ID: msg.id(), Status: "waiting", Method: msg.GetKind() + "/" + msg.handler(), From: msg.GetFromKind() + "/" + msg.GetFromKey(),
		To: msg.GetKind() + "/" + msg.GetKey(), Name: msg.GetName(), SentAt: time.UnixMilli(msg.GetSentAtMs()).UTC(), Failures: msg.GetFailures(), Why: msg.GetFailure(),
	}
	one.Schedule = msg.GetRepeat().GetSchedule()
	if msg.GetTask() != nil {
		one.Task = &inspect.TaskInfo{Attempt: msg.GetTask().GetAttempt(), MaxAttempts: msg.GetTask().GetMaxAttempts(), Ended: msg.GetTask().GetEnded()}
	}
	switch {
	case msg.queued() && s.tasks.running(msg.GetTask().GetTicket()):
		one.Status = "running"
	case msg.queued():
		one.Status = "queued"
	case msg.GetRefusal() != nil:
		one.Status, one.Why = "refused", record.RefusalOf(msg.GetRefusal()).Error()
	case msg.deferred():
		one.Failures = 0
		if !g.is(busy) { // otherwise this may be the first run of its slow handler
			one.Why = `its handler has said "not now"`
		}
	case msg.GetFailures() > 0, msg.GetFailure() != "":
		one.Status = "failed"
	case msg.waitsToLeave(g) && msg.GetTask() == nil:
		one.Status = "reminder"
	}
	if at := msg.GetNextAtMs(); at != 0 && !msg.queued() && !crashes.Parked(&msg.MessageRecord) {
		due := time.UnixMilli(at).UTC()
		one.DueAt = &due
	}
	one.Request = inspect.DescribeRequest(&s.rt.catalog, &msg.MessageRecord)
	return one
}

// selectFromInbox describes the message in g's inbox that has an ID. If the ID is
// empty, the result lists the messages of the grain.
func (ml *mail) selectFromInbox(g *grain, ib *inbox, id string) []inspect.MessageInfo {
	if id == "" {
		return ml.describeInbox(g, ib)
	}
	if msg := ib.find(id); msg != nil {
		one := ml.describe(g, msg)
		one.ID = id
		return []inspect.MessageInfo{one}
	}
	return []inspect.MessageInfo{}
}
