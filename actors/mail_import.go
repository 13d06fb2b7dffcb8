package actors

import (
	"fmt"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/fanout"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/schedule"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// storeIDBytes is the size of a store's ID.
const storeIDBytes = 16

// importMessages adds imported messages to a grain's inbox, skipping the messages that the inbox
// already has. The argument "by" describes the importing client.
func (ml *mail) importMessages(g *grain, messages []*storev1.MessageRecord, by *callinfo.Info) {
	if len(messages) == 0 {
		return
	}
	type identity struct {
		shard   uint32
		number  uint64
		refused bool
	}
	of := func(l *storev1.MessageRecord) identity {
		return identity{l.GetOriginShard(), l.GetOriginNumber(), l.GetRefusal() != nil}
	}
	ib := g.ownInbox()
	known := make(map[identity]bool, ib.size())
	for msg := range ib.all {
		known[of(&msg.MessageRecord)] = true
	}
	for _, imported := range messages {
		if known[of(imported)] {
			continue
		}
		known[of(imported)] = true
		b, err := codec.Append(nil, imported)
		if err != nil {
			continue // unreachable: the record has just been decoded
		}
		if msg, err := decodeMessage(0, b); err == nil {
			msg.adoptImported(g, ml.shard.now())
			if by != nil && by.Unprivileged {
				msg.anonymize()
			}
			ml.keep(g, ib, msg)
		}
	}
}

// anonymize keeps handlers from believing the user and the sender of an imported message. The record
// still names the sender, to whom a refused message returns.
func (msg *message) anonymize() {
	info := msg.callInfo().Copy()
	info.SetClient(callinfo.Anonymous)
	msg.info, msg.Info = &info, info.AppendStored(nil)
	msg.bytes = msg.measure()
}

// admitImport returns a retryable error if a message of an import needs a feature that the cluster
// cannot use yet.
func (ml *mail) admitImport(c *call) (err error) {
	for i := range c.steps {
		scheduled := 0
		for _, m := range c.steps[i].Imported.GetMessages() {
			if m.GetDueAtMs() != 0 && m.GetFromKey() == c.steps[i].Key {
				scheduled++
			}
			switch {
			case m.GetTask() != nil || m.GetRepeat() != nil:
				err = ml.shard.rt.cfg.UseFeature(featureBackground)
			case fanout.IsMethod(m.GetMethod()):
				err = ml.shard.rt.cfg.UseFeature(featureSubscriptions)
			}
			if err == nil && (kind.HasVersion(m.GetRequest()) || kind.HasVersion(m.GetTask().GetReply())) {
				err = ml.shard.rt.cfg.UseFeature(featureVersions)
			}
			if err != nil {
				return err
			}
		}
		if scheduled > mailLimit {
			if err := ml.shard.rt.cfg.UseFeature(featureManyReminders); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkImport returns an error if an imported task or periodic reminder is invalid, or if the user,
// the metadata or the store ID of any imported message is invalid.
func (ml *mail) checkImport(g *grain, messages []*storev1.MessageRecord) error {
	rt := ml.shard.rt
	index := rt.catalog.Index(g.kind.kind.Name())
	for _, m := range messages {
		task, repeat, problem := m.GetTask(), m.GetRepeat(), ""
		switch _, invalid := callinfo.DecodeExtended(m.GetInfo()); {
		case invalid != nil:
			problem = invalid.Message
		case len(m.GetStoreId()) != 0 && len(m.GetStoreId()) != storeIDBytes:
			problem = fmt.Sprintf("its store ID has %d bytes, but must have %d", len(m.GetStoreId()), storeIDBytes)
		case task == nil && repeat == nil:
			continue
		case m.GetKey() != g.key || m.GetFromKey() != g.key || rt.catalog.Index(m.GetKind()) != index || rt.catalog.Index(m.GetFromKind()) != index:
			problem = "its sender and its recipient must both be the imported grain"
		case task != nil && repeat != nil, m.GetRefusal() != nil, m.GetDueAtMs() <= 0, m.GetNextAtMs() <= 0:
			problem = "it must be a task or a periodic reminder, but not both; it must have a due time and a time for its next attempt, and must not have been refused"
		case task != nil && !strings.HasPrefix(m.GetMethod(), kind.TaskPrefix), repeat != nil && !strings.HasPrefix(m.GetMethod(), kind.TickPrefix):
			problem = "the method of a task must start with " + kind.TaskPrefix + " and the method of a periodic reminder with " + kind.TickPrefix
		case task != nil && !task.GetEnded() && (task.GetTimeoutMs() < 1 || task.GetTimeoutMs() > kind.MaxTaskTimeout.Milliseconds()):
			problem = fmt.Sprintf("its timeout is %d ms, but must be between 1 and %d ms", task.GetTimeoutMs(), kind.MaxTaskTimeout.Milliseconds())
		case task != nil && len(task.GetStoreId()) != storeIDBytes:
			problem = fmt.Sprintf("its store ID has %d bytes, but must have %d", len(task.GetStoreId()), storeIDBytes)
		case repeat != nil:
			if _, err := schedule.Parse(repeat.GetSchedule()); err != nil {
				problem = err.Error()
			}
		}
		if problem != "" {
			return failure.New(failure.InvalidField, "cannot import the message %.100q: %s", m.GetMethod(), problem)
		}
	}
	return nil
}

// adoptImported prepares an imported message for g's inbox. A task's ticket is
// valid only in the shard that issued it.
func (msg *message) adoptImported(g *grain, now int64) {
	if msg.GetFailures() == 0 { // if this shard's clock is behind the exporter's, newer messages must still not run first
		msg.NextAtMs = min(msg.GetNextAtMs(), max(msg.GetDueAtMs(), now, 1))
	}
	if msg.GetTask() != nil {
		msg.Task.Ticket = 0
		msg.Task.Running = false
		msg.storedTicket = 0
	}
	if msg.GetTask() != nil || msg.GetRepeat() != nil {
		msg.Kind, msg.FromKind = g.kind.kind.Name(), g.kind.kind.Name()
	}
}
