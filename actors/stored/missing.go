package stored

import (
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// pastMailKey returns the key that a record of an inbox has in the scratch store. It is outside all tables, so that
// an export of the past grain has no messages.
func pastMailKey(key []byte) []byte { return slices.Concat([]byte{'~'}, key) }

// isOwnMail reports whether a record belongs to the inbox of one of the grains.
func (p *Past) isOwnMail(recordKey []byte) bool {
	if len(recordKey) == 0 || recordKey[0] != record.TableMail {
		return false
	}
	kindName, key, ok := record.ParseMailKey(recordKey)
	return ok && p.has(kindName, key)
}

// MissingMessages calls yield for each message, reminder and task that was pending at a grain in the past, and that
// the grain no longer has in a store. It returns the error of a read.
func (p *Past) MissingMessages(ctx context.Context, store storage.Reader, key string, yield func(*quernv1.MissingMessage)) error {
	if !p.of.kind.UserCode {
		return nil
	}
	inbox := record.AppendMailPrefix(nil, p.of.kind.Name(), key)
	each := func(from storage.Reader, prefix []byte, visit func(*storev1.MessageRecord)) error {
		return from.Scan(ctx, p.of.Shard(key), prefix, record.PrefixEnd(prefix), func(_, value []byte) bool {
			if m := decodeMessage(value); m != nil {
				visit(m)
			}
			return true
		})
	}
	present := make(map[string]bool)
	if err := each(store, inbox, func(m *storev1.MessageRecord) { present[identity(m)] = true }); err != nil {
		return err
	}
	var past []*storev1.MessageRecord
	err := each(p.scratch, pastMailKey(inbox), func(m *storev1.MessageRecord) {
		m.Request = nil // it may be large, and is not reported
		past = append(past, m)
	})
	if err != nil {
		return err
	}
	for _, m := range p.applyHeld(key, past) {
		if present[identity(m)] || m.GetMethod() == kind.MethodExpire || fanout.IsMethod(m.GetMethod()) {
			continue
		}
		missing := &quernv1.MissingMessage{Key: key, Method: record.Handler(m), Name: m.GetName(), Type: typeOf(m), DueAtMs: m.GetDueAtMs()}
		if m.GetRepeat() != nil {
			missing.Type = "periodic reminder"
		}
		yield(missing)
	}
	return nil
}

// identity tells the messages of an inbox apart. All ticks of a periodic reminder have the same identity.
func identity(m *storev1.MessageRecord) string {
	if m.GetRepeat() != nil {
		return record.Handler(m) + " " + m.GetName()
	}
	return record.MessageID(m)
}
