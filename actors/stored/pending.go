package stored

import (
	"bytes"
	"cmp"
	"context"
	"math"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// decodeMessage returns nil if a message could not run.
func decodeMessage(value []byte) *storev1.MessageRecord {
	m := new(storev1.MessageRecord)
	if record.DecodeMessage(value, m) != nil {
		return nil
	}
	return m
}

// outgoing returns the messages in a record of an outbox, and none for a record of another table.
func outgoing(key, value []byte) []record.Outgoing {
	messages, _ := record.ParseOutbox(key, value) // the rest of a malformed record could not run
	return messages
}

// messagesIn returns the messages that a record of any table writes. An element is nil if its message could not run.
func messagesIn(r *storage.Record) (messages []*storev1.MessageRecord) {
	if r.Delete {
		return nil
	}
	if bytes.HasPrefix(r.Key, []byte{record.TableMail}) {
		messages = append(messages, decodeMessage(r.Value))
	}
	for _, out := range outgoing(r.Key, r.Value) {
		messages = append(messages, decodeMessage(out.Message))
	}
	return messages
}

// origin returns the shard that has given a message its number.
func origin(m *storev1.MessageRecord) uint32 { return m.GetOriginShard() & math.MaxUint16 }

// noteMessage takes a record of the log before the time.
func (p *Past) noteMessage(r *storage.Record) {
	for _, m := range messagesIn(r) {
		p.sent[origin(m)] = max(p.sent[origin(m)], m.GetOriginNumber())
	}
}

// LaterMessages calls yield for each message, reminder and task that is pending in a store, and that the
// grains have sent or been sent after the past. The backup was made at the time began, and the past ends at
// the time to. Both are in Unix milliseconds.
//
// A message waits at its recipient, which may be any grain, so LaterMessages reads the messages of all shards.
// It returns the store's error.
func (p *Past) LaterMessages(ctx context.Context, store storage.Reader, began, to int64, yield func(*quernv1.LaterMessage)) error {
	// The outboxes come first, so that a message which arrives meanwhile is not missed.
	inTransit := make(map[string]bool)
	arrivals := record.Arrivals{Store: store}
	for shard := range p.of.shards {
		var failed error
		err := store.Scan(ctx, shard, []byte{record.TableOutbox}, []byte{record.TableOutbox + 1}, func(key, value []byte) bool {
			for _, out := range outgoing(key, value) {
				m := decodeMessage(out.Message)
				if !p.isLater(m, began, to) {
					continue
				}
				var arrived bool
				if arrived, failed = arrivals.Has(ctx, shard, out); failed != nil {
					return false
				}
				if !arrived {
					inTransit[record.MessageID(m)] = true
					yield(describeMessage(m, m.GetFromKind(), m.GetFromKey()))
				}
			}
			return true
		})
		if err := cmp.Or(err, failed); err != nil {
			return err
		}
	}
	for shard := range p.of.shards {
		err := store.Scan(ctx, shard, []byte{record.TableMail}, []byte{record.TableMail + 1}, func(key, value []byte) bool {
			m := decodeMessage(value)
			if !p.isLater(m, began, to) || inTransit[record.MessageID(m)] {
				return true
			}
			if kindName, grain, ok := record.ParseMailKey(key); ok {
				yield(describeMessage(m, kindName, grain))
			}
			return true
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// isLater reports whether the grains have sent or been sent a message after the past. The message may be nil.
func (p *Past) isLater(m *storev1.MessageRecord, began, to int64) bool {
	if !p.has(m.GetFromKind(), m.GetFromKey()) && !p.has(m.GetKind(), m.GetKey()) {
		return false
	}
	if m.GetMethod() == kind.MethodExpire { // it suits any past of its feed
		return false
	}
	if p.heldIDs[record.MessageID(m)] {
		return false
	}
	// A turn that ran just before the time may have been committed after it.
	uncommitted := m.GetSentAtMs() > began && m.GetOriginNumber() > p.sent[origin(m)]
	return m.GetSentAtMs() > to || uncommitted
}

// has reports whether a grain is one of those in the past. The kind may be an alias.
func (p *Past) has(kindName, key string) bool {
	if _, ok := p.keys[key]; !ok {
		return false
	}
	return p.of.all.Index(kindName) == p.of.all.Index(p.of.kind.Name())
}

// describeMessage describes a message that the given grain lists.
func describeMessage(m *storev1.MessageRecord, kindName, key string) *quernv1.LaterMessage {
	return &quernv1.LaterMessage{
		Ref:      &quernv1.MessageRef{Kind: kindName, Key: key, Id: record.MessageID(m)},
		From:     m.GetFromKind() + "/" + m.GetFromKey(),
		To:       m.GetKind() + "/" + m.GetKey(),
		Method:   record.Handler(m),
		Type:     typeOf(m),
		SentAtMs: m.GetSentAtMs(),
	}
}

func typeOf(m *storev1.MessageRecord) string {
	switch {
	case m.GetTask() != nil:
		return "task"
	case m.GetDueAtMs() != 0:
		return "reminder"
	default:
		return "message"
	}
}
