package actors

import (
	"bytes"
	"cmp"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/schedule"
	"github.com/quern-io/quern/internal/wire/callinfo"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A periodic reminder is a reminder of a grain to itself that has a RepeatRecord. The inbox holds
// one message for the reminder, which is the current tick. The turn that applies a tick also adds
// the next one, so ticks never overlap. For the same reason, a tick that fails holds back the later
// ones. The next tick goes to the end of the inbox, so that a reminder that is always due cannot
// starve the grain's other messages.

// scheduleRetry is the delay, in milliseconds, before a node tries again to parse a schedule. A
// node cannot parse a schedule if it lacks the data of the time zone.
const scheduleRetry = 60_000

// continueSchedule reports whether a periodic reminder that g has sent has the name and the ticks of
// one that g already has. If so, the existing reminder takes over the method, the request and the
// caller. Its current tick keeps its time, its failures and its ID.
func (ml *mail) continueSchedule(g *grain, ib *inbox, sent *kind.Message, info *callinfo.Info) bool {
	s := ml.shard
	named := slices.DeleteFunc(ib.named(sent.Name), func(msg *message) bool { return msg.GetTask().GetCanceled() })
	if len(named) != 1 || !named[0].hasTicksOf(sent, cmp.Or(sent.Ran.At, s.clock.seen())) {
		return false
	}
	msg, method := named[0], kind.TickPrefix+sent.Method
	started := msg.GetRepeat().GetStarted()
	retries := started && msg.GetMethod() == method && g.sameRequest(msg, sent)
	if started && !retries && g.hasSlowHandler(sent.Method) {
		return false // different writes would fail forever under the tick's ID, and would apply the tick twice under a new ID
	}
	if sent.Start == kind.StartAnyTime && sent.Due > msg.GetDueAtMs() && s.rt.mail.notices.first(notice{sent.Kind, sent.Method}) {
		s.rt.log.Info("periodic reminder was set again and keeps its next tick; to restart the period, as a watchdog must, add the option After",
			slog.String("kind", sent.Kind), slog.String("key", g.key), slog.String("method", sent.Method))
	}
	if retries && bytes.Equal(msg.GetRequest(), sent.Request) {
		return true
	}
	before := msg.bytes
	ib.count(g, msg, -1)
	msg.Method = method
	msg.Request = sent.Request
	msg.Encoding = 0
	if !retries { // a retry needs the same user to get the stored results of its calls
		msg.info, msg.Info = info, nil
	}
	msg.bytes = msg.measure()
	ib.count(g, msg, 1)
	s.gate.charge(max(0, msg.bytes-before))
	ml.markChanged(g, msg)
	return true
}

// sameRequest reports whether a tick has the same request as a new message of its method, by the rules for idempotency keys.
func (g *grain) sameRequest(tick *message, sent *kind.Message) bool {
	storedVersion, stored := kind.CutVersion(tick.GetRequest())
	version, request := kind.CutVersion(sent.Request)
	if storedVersion != version {
		return false
	}
	if bytes.Equal(stored, request) {
		return true
	}
	hasher, ok := g.kind.kind.(kind.Hasher)
	if !ok {
		return false
	}
	defer func() { _ = recover() }() // the tick's own turn reports an unmarshaler that panics
	first, err := hasher.Hash(&quernv1.GrainCommand{Method: sent.Method, Request: stored, Encoding: quernv1.Encoding(tick.GetEncoding())})
	if err != nil {
		return false
	}
	second, err := hasher.Hash(&quernv1.GrainCommand{Method: sent.Method, Request: request})
	return err == nil && first.Stored().Matches(second)
}

// hasSlowHandler reports whether a method of the grain has a slow handler.
func (g *grain) hasSlowHandler(method string) bool {
	k, ok := g.kind.kind.(kind.Measured)
	return ok && slices.ContainsFunc(k.Handlers(), func(h kind.Handler) bool { return h.Slow && h.Name == method })
}

// hasTicksOf reports whether the message is a periodic reminder that has the same future ticks as a
// newly sent one. The time must be a handler's time, which can be later than the time of its quantum.
func (msg *message) hasTicksOf(sent *kind.Message, now int64) bool {
	if msg.GetRepeat().GetSchedule() != sent.Schedule || sent.Start == kind.StartAfresh {
		return false
	}
	due := msg.GetDueAtMs()
	if due == sent.Due || sent.Start == kind.StartAnyTime { // sent.Due is then the next tick, as the handler has seen it
		return due <= sent.Due
	}
	ticks, err := schedule.Parse(sent.Schedule)
	if err != nil {
		return false
	}
	first, second := time.UnixMilli(min(due, sent.Due)), time.UnixMilli(max(due, sent.Due))
	if second.After(ticks.Next(time.UnixMilli(now))) {
		return false // one of the two reminders leaves out the next tick
	}
	return ticks.Latest(first, second).Equal(second)
}

// beginTick moves a periodic reminder to the latest tick that is due, unless the handler has
// already started for the current tick. It returns false, and delays the reminder, if this node
// cannot parse the schedule.
func (ml *mail) beginTick(g *grain, msg *message) bool {
	s, repeat := ml.shard, msg.GetRepeat()
	ticks, err := schedule.Parse(repeat.GetSchedule())
	if err != nil {
		err := failure.New(failure.Internal, "cannot use the schedule %q: %v", repeat.GetSchedule(), err)
		msg.countFailure()
		msg.Failure, msg.NextAtMs = record.FailureText(err), s.now()+scheduleRetry
		ml.markChanged(g, msg)
		ml.logFailure(g, msg, err)
		return false
	}
	if !repeat.GetStarted() {
		repeat.Started = true
		msg.DueAtMs = ceilMillis(ticks.Latest(time.UnixMilli(msg.GetDueAtMs()), time.UnixMilli(s.now())))
	}
	return true
}

// endTick adds the tick that follows msg, which the handler has applied or refused. The turn's own
// messages are sent afterwards, so the handler can cancel or replace its reminder.
func (ml *mail) endTick(g *grain, ib *inbox, msg *message, refused *failure.Error) {
	s := ml.shard
	s.counts.ticks.Add(1)
	if refused != nil {
		s.counts.refused.Add(1)
		if !msg.refusedBefore {
			s.rt.messageMonitor.Log("tick refused", g.kind.kind.Name(), msg.handler()).Warn("tick was refused; the periodic reminder continues with its next tick",
				slog.String("kind", g.kind.kind.Name()), slog.String("key", g.key), slog.String("method", msg.handler()), slog.Any("err", refused))
		}
	}
	ticks, _ := schedule.Parse(msg.GetRepeat().GetSchedule()) // beginTick has parsed the schedule
	due := ceilMillis(ticks.Next(time.UnixMilli(msg.GetDueAtMs())))
	if due <= msg.GetDueAtMs() || due > kind.MaxDue {
		return // the schedule has no further tick
	}
	next := ml.forward(msg)
	next.Repeat = &storev1.RepeatRecord{Schedule: msg.GetRepeat().GetSchedule()}
	next.StoreId = nil // even if the reminder was imported, its next tick belongs to this store
	next.DueAtMs, next.NextAtMs = due, due
	next.marked = false
	next.chain, next.refusedBefore = 0, refused != nil
	ml.keep(g, ib, next)
}

// ceilMillis returns a time in Unix milliseconds. It rounds up, so that no tick is early.
func ceilMillis(t time.Time) int64 { return t.Add(time.Millisecond - 1).UnixMilli() }

// tick returns a suffix that distinguishes the current tick of a periodic reminder from its other
// ticks. The suffix is empty for any other message.
func (msg *message) tick() string {
	if msg.GetRepeat() == nil {
		return ""
	}
	return "@" + strconv.FormatInt(msg.GetDueAtMs(), 36)
}
