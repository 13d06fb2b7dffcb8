package stored

import (
	"cmp"
	"context"
	"math"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// decodeMessage returns the message in a record, or nil if the record has none that could run.
func decodeMessage(key, value []byte) *storev1.MessageRecord {
	if len(key) == 0 || (key[0] != record.TableMail && key[0] != record.TableOutbox) {
		return nil
	}
	m := new(storev1.MessageRecord)
	if record.DecodeMessage(value, m) != nil {
		return nil
	}
	return m
}

// origin returns the shard that has given a message its number.
func origin(m *storev1.MessageRecord) uint32 { return m.GetOriginShard() & math.MaxUint16 }

// noteMessage takes a record of the log before the time.
func (p *Past) noteMessage(r *storage.Record) {
	if r.Delete {
		return
	}
	if m := decodeMessage(r.Key, r.Value); m != nil {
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
	for shard := range p.of.shards {
		var failed error
		err := store.Scan(ctx, shard, []byte{record.TableOutbox}, []byte{record.TableOutbox + 1}, func(key, value []byte) bool {
			m := decodeMessage(key, value)
			if !p.isLater(m, began, to) {
				return true
			}
			var arrived bool
			arrived, failed = hasArrived(ctx, store, shard, key)
			if failed == nil && !arrived {
				inTransit[record.MessageID(m)] = true
				yield(describeMessage(m, m.GetFromKind(), m.GetFromKey()))
			}
			return failed == nil
		})
		if err := cmp.Or(err, failed); err != nil {
			return err
		}
	}
	for shard := range p.of.shards {
		err := store.Scan(ctx, shard, []byte{record.TableMail}, []byte{record.TableMail + 1}, func(key, value []byte) bool {
			m := decodeMessage(key, value)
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

// hasArrived reports whether the recipient's shard has taken a message, whose record stays in the sender's
// outbox until a later commit.
func hasArrived(ctx context.Context, store storage.Reader, from uint32, outboxKey []byte) (bool, error) {
	to, number, ok := record.ParseOutboxKey(outboxKey)
	if !ok {
		return false, nil
	}
	key := record.AppendTakenKey(nil, from)
	value, err := readRecord(ctx, store, to, key)
	_, highest, ok := record.ParseTaken(key, value)
	return ok && number <= highest, err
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
