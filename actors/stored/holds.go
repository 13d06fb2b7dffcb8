package stored

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// A transaction has sent its messages once it is decided, but those of a held grain get their records, IDs and times
// only when the hold ends. This file finds such messages, in the past and in the present. Their sender may be any grain.

// decidedHold is a hold that a decision lists. It may have ended.
type decidedHold struct {
	decision *storev1.Decision
	name     *storev1.DecidedHold
	stateKey []byte
	// sent has the messages and cancellations of the hold while the grain's record has that hold, and is nil otherwise.
	sent []*storev1.SentMessage
}

// update takes the record of the grain's state.
func (h *decidedHold) update(value []byte) error {
	kindName, key := h.name.GetKind(), h.name.GetKey()
	hold, err := record.HoldOf(value)
	if err != nil {
		return undecodable(kindName, key, err)
	}
	h.sent = nil
	if hold != nil && record.Commits(h.decision, hold.GetAttempt().GetNumber(), record.HoldName(kindName, key, hold)) {
		h.sent = hold.GetEffects().GetMessages()
	}
	return nil
}

func (k *Kind) readHold(ctx context.Context, from storage.Reader, h *decidedHold) error {
	value, err := readRecord(ctx, from, k.Shard(h.name.GetKey()), h.stateKey)
	if err != nil {
		return err
	}
	return h.update(value)
}

// decidedHolds reads the holds that the decisions of all shards list. The records in newer replace the stored decisions.
func (k *Kind) decidedHolds(ctx context.Context, from storage.Reader, newer map[uint32][]byte) ([]*decidedHold, error) {
	var holds []*decidedHold
	for shard := range k.shards {
		decisions, err := readDecisions(ctx, from, newer, shard)
		if err != nil {
			return nil, err
		}
		for _, d := range decisions {
			for _, name := range d.GetHolds() {
				h := &decidedHold{decision: d, name: name, stateKey: record.AppendStateKey(nil, name.GetKind(), name.GetKey())}
				if err := k.readHold(ctx, from, h); err != nil {
					return nil, err
				}
				holds = append(holds, h)
			}
		}
	}
	return holds, nil
}

// readDecisions returns the decisions of a shard. The records in newer replace the stored ones.
func readDecisions(ctx context.Context, from storage.Reader, newer map[uint32][]byte, shard uint32) (_ []*storev1.Decision, err error) {
	encoded, ok := newer[shard]
	if !ok {
		if encoded, err = readRecord(ctx, from, shard, []byte{record.TableDecisions}); err != nil {
			return nil, err
		}
	}
	decisions, err := record.DecodeDecisions(encoded)
	if err != nil {
		return nil, failure.Wrap(err, failure.Internal, "cannot decode the decisions of shard %d: %v", shard, err)
	}
	return decisions, nil
}

// concerns reports whether a hold has a message from or to one of the grains.
func (p *Past) concerns(h *decidedHold) bool {
	return slices.ContainsFunc(h.sent, func(m *storev1.SentMessage) bool {
		return p.has(h.name.GetKind(), h.name.GetKey()) || p.has(m.GetKind(), m.GetKey())
	})
}

// AwaitHeldMessages calls await for each grain of a store whose committed hold has a message from or to one of the
// grains. That function must wait for the end of the hold, and return a context in which reads see that end.
// AwaitHeldMessages fails if the hold remains, because its messages cannot be listed.
func (p *Past) AwaitHeldMessages(ctx context.Context, store storage.Reader, await func(kind, key string) (context.Context, error)) error {
	holds, err := p.of.decidedHolds(ctx, store, nil)
	if err != nil {
		return err
	}
	for _, h := range holds {
		if !p.concerns(h) {
			continue
		}
		current, err := await(h.name.GetKind(), h.name.GetKey())
		if err != nil {
			return err
		}
		if err := p.of.readHold(current, store, h); err != nil { //nolint:contextcheck // await derives it from the caller's context
			return err
		}
		if h.sent != nil {
			return failure.New(failure.Overloaded, "%s/%s has messages of a transaction that is not finished yet", h.name.GetKind(), h.name.GetKey())
		}
	}
	return nil
}

// FindHeldMessages adds to the past the messages of the holds that were committed but unfinished at its time. It must
// follow ResolveHolds, and must not run concurrently with other methods.
//
// If there may be such holds, it calls readLog. That function must pass each batch since the backup to yield, and say
// whether the batch is later than the time, until yield returns false or an error.
func (p *Past) FindHeldMessages(ctx context.Context, readLog func(yield func(b storage.Batch, later bool) (bool, error)) error) error {
	holds, err := p.of.decidedHolds(ctx, p.backup, p.decisions)
	if err != nil || len(holds) == 0 {
		return err
	}
	byKey := make(map[string][]*decidedHold)
	for _, h := range holds {
		byKey[string(h.stateKey)] = append(byKey[string(h.stateKey)], h)
	}
	return readLog(func(b storage.Batch, later bool) (bool, error) {
		for i := range b.Records {
			for _, h := range byKey[string(b.Records[i].Key)] {
				sent := h.sent
				if err := h.update(valueOf(&b.Records[i])); err != nil {
					return false, err
				}
				if later && sent != nil && h.sent == nil {
					p.noteHeldMessages(h.name, sent, b)
				}
			}
		}
		return !later || slices.ContainsFunc(holds, p.concerns), nil
	})
}

// heldMessage is a message or a cancellation in a hold of the past.
type heldMessage struct {
	sent *storev1.SentMessage
	// stored is the message as the end of the hold has stored it. It has no ID if that commit has no record of it.
	stored *storev1.MessageRecord
}

// noteHeldMessages finds the records of a hold's messages in the batch that ends the hold. That batch may also have equal
// messages of later turns, whose numbers are higher.
func (p *Past) noteHeldMessages(hold *storev1.DecidedHold, sent []*storev1.SentMessage, b storage.Batch) {
	var records []*storev1.MessageRecord
	for i := range b.Records {
		for _, m := range messagesIn(&b.Records[i]) {
			if m.GetFromKind() == hold.GetKind() && m.GetFromKey() == hold.GetKey() && m.GetOriginNumber() > hold.GetNumber() {
				records = append(records, m)
			}
		}
	}
	slices.SortFunc(records, func(a, b *storev1.MessageRecord) int { return cmp.Compare(a.GetOriginNumber(), b.GetOriginNumber()) })
	for _, s := range sent {
		replaces := s.GetName() != "" && s.GetDueAtMs() != 0 // so it may have the same record as an earlier one
		at := slices.IndexFunc(records, func(m *storev1.MessageRecord) bool {
			return isRecordOf(m, s) && (replaces || !p.heldIDs[record.MessageID(m)])
		})
		m := heldMessage{sent: s, stored: unnumbered(hold, s)}
		if at >= 0 {
			m.stored = records[at]
			p.heldIDs[record.MessageID(m.stored)] = true
		}
		if p.has(hold.GetKind(), hold.GetKey()) {
			p.held[hold.GetKey()] = append(p.held[hold.GetKey()], m)
		}
	}
}

func isRecordOf(m *storev1.MessageRecord, s *storev1.SentMessage) bool {
	return m.GetKind() == s.GetKind() &&
		m.GetKey() == s.GetKey() &&
		record.Handler(m) == s.GetMethod() &&
		m.GetName() == s.GetName() &&
		(m.GetDueAtMs() == 0) == (s.GetDueAtMs() == 0) &&
		bytes.Equal(m.GetRequest(), s.GetRequest())
}

// unnumbered returns those fields of a held message's record that MissingMessages needs, except for the ID.
func unnumbered(hold *storev1.DecidedHold, s *storev1.SentMessage) *storev1.MessageRecord {
	m := &storev1.MessageRecord{FromKind: hold.GetKind(), FromKey: hold.GetKey(), Method: s.GetMethod(), Name: s.GetName(), DueAtMs: s.GetDueAtMs()}
	if s.GetTimeoutMs() != 0 {
		m.Task = new(storev1.TaskRecord)
	} else if s.GetSchedule() != "" {
		m.Repeat = new(storev1.RepeatRecord)
	}
	return m
}

// applyHeld returns the inbox of a grain as its hold leaves it. The rules are those of mail.send in package actors.
func (p *Past) applyHeld(key string, inbox []*storev1.MessageRecord) []*storev1.MessageRecord {
	for _, held := range p.held[key] {
		s := held.sent
		inbox = slices.DeleteFunc(inbox, func(m *storev1.MessageRecord) bool {
			switch {
			case m.GetFromKey() != key || !p.has(m.GetFromKind(), key) || m.GetRefusal() != nil:
				return false
			case s.GetName() == "":
				return s.GetCancel() && m.GetDueAtMs() != 0
			case m.GetTask().GetReportsCancellation():
				return false
			default:
				return m.GetName() == s.GetName() && (s.GetCancel() || m.GetDueAtMs() != 0)
			}
		})
		if !s.GetCancel() && s.GetDueAtMs() != 0 { // any other message is in transit, as in an outbox
			inbox = append(inbox, held.stored)
		}
	}
	return inbox
}
