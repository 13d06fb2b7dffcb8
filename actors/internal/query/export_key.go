package query

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

const (
	// A key's results are exported together with its state unless they exceed wholeAnswers or
	// wholeAnswerBytes.
	wholeAnswers     = 10_000
	wholeAnswerBytes = 33 << 20
	// maxMessageBytes limits a key's messages, which share one line of the file.
	maxMessageBytes = 64 << 20
	// An exported message takes messageOverhead bytes of memory, and messageCopies times its size: it is decoded, and then
	// encoded into a buffer that grows.
	messageOverhead = 512
	messageCopies   = 3
)

// readKey reads all records of a key. If the key is too large for one record, r becomes its first part, and readKey
// returns a cursor for the rest.
func (p *exporter) readKey(ctx context.Context, r *quernv1.KeyRecord) (rest *partCursor, err error) {
	key := r.GetKey()
	shard := keyspace.Shard(key, uint32(p.s.Shards))
	*r = quernv1.KeyRecord{Key: key}
	c := &partCursor{Kind: p.name, Key: key}
	if err := p.readSingles(ctx, shard, r, c); err != nil {
		return nil, err
	}
	if err := p.readMessages(ctx, shard, r); err != nil {
		return nil, err
	}
	if p.hasExpired(r.GetState()) {
		p.expire(r, c)
	}
	if r.More, err = p.readEntries(ctx, shard, r, c); err != nil {
		return nil, err
	}
	if !r.GetMore() {
		r.More, err = p.readFewAnswers(ctx, shard, r, c)
	}
	if r.GetMore() {
		rest = c
	}
	return rest, err
}

// expire removes from a key what its grain's shard is about to delete. If reminders must run first, or subscribers still wait for
// entries, only a shard can tell what remains. The key then stays whole, and expires once it has been imported.
func (p *exporter) expire(r *quernv1.KeyRecord, c *partCursor) {
	heads, err := record.DecodeHeads(c.Heads)
	if err != nil || slices.ContainsFunc(heads, func(h record.Head) bool { return h.HasUnsent() }) { // readEntries reports the error
		return
	}
	isOwn := func(name, key string) bool { return key == c.Key && p.s.storedName(name) == p.name }
	remindsItself := func(m *storev1.MessageRecord) bool {
		return m.GetDueAtMs() != 0 && m.GetRefusal() == nil && isOwn(m.GetKind(), m.GetKey()) && isOwn(m.GetFromKind(), m.GetFromKey())
	}
	expiry := kind.ExpiryOf(r.GetState())
	for _, m := range r.GetMessages() {
		if (remindsItself(m) || record.IsRefusedReminder(m)) && record.PrecedesExpiry(m, expiry, p.now) {
			return
		}
	}
	for i := range heads {
		heads[i] = record.Head{Collection: heads[i].Collection, Last: heads[i].Last}
	}
	c.Heads = record.AppendHeads(nil, heads)
	r.State = nil
	r.Messages = slices.DeleteFunc(r.Messages, func(m *storev1.MessageRecord) bool { return m.GetTask() == nil && remindsItself(m) })
	for _, m := range r.GetMessages() {
		if remindsItself(m) {
			m.Task.AfterExpiry = true
		}
	}
	if len(r.GetMessages()) == 0 {
		r.Messages = nil
	}
}

// readSingles reads the records of which a key has at most one: its state and its fencing tokens into r, and the heads of
// its collections and the mark of a purge into c.
func (p *exporter) readSingles(ctx context.Context, shard uint32, r *quernv1.KeyRecord, c *partCursor) error {
	const state, guards, heads, purge = 0, 1, 2, 3
	keys := [][]byte{state: record.AppendStateKey(nil, p.name, c.Key), guards: record.AppendGuardKey(nil, p.name, c.Key)}
	if p.sends() {
		keys = append(keys, record.AppendHeadsKey(nil, p.name, c.Key), record.PurgeMark(p.name, c.Key))
	}
	var values [purge + 1][]byte
	err := p.s.Records.Read(ctx, shard, keys, func(i int, value []byte) { values[i] = append([]byte{}, value...) })
	if err != nil {
		return err
	}
	c.Heads = values[heads]
	c.Purged = values[purge] != nil
	var marks storev1.GuardRecord
	if err := proto.Unmarshal(values[guards], &marks); err != nil {
		return undecodable(p.name, c.Key, err)
	}
	r.Guards = marks.GetMarks()
	stored, err := p.s.wholeState(ctx, shard, p.name, keys[state], values[state])
	r.State = record.WithoutHeader(stored)
	if p.sends() {
		r.State, _ = kind.CutMark(r.State)
	}
	return err
}

func cloneRecord(key, value []byte) storage.Record {
	return storage.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)}
}

// readFewAnswers adds a key's kept results to r. If they are too many for that, it adds none, and returns true.
func (p *exporter) readFewAnswers(ctx context.Context, shard uint32, r *quernv1.KeyRecord, c *partCursor) (many bool, err error) {
	prefix := record.AppendDedupPrefix(nil, p.name, c.Key)
	var failed error
	count, size := 0, 0
	err = p.s.Records.Scan(ctx, shard, prefix, record.PrefixEnd(prefix), func(key, value []byte) bool {
		count++
		size += len(value)
		many = count > wholeAnswers || size > wholeAnswerBytes
		if many {
			r.Answers = nil
			return false
		}
		failed = p.addAnswer(r, c, key[len(prefix):], value)
		return failed == nil
	})
	return many, cmp.Or(err, failed)
}

// addAnswer adds a kept result to r. It skips a binding, because the call that the binding protects
// has another ID after an import.
func (p *exporter) addAnswer(r *quernv1.KeyRecord, c *partCursor, id, stored []byte) error {
	if c.Purged {
		if erased := record.EraseResult(stored); erased != nil {
			stored = erased
		}
	}
	answer := new(storev1.OnceRecord)
	if err := proto.Unmarshal(stored, answer); err != nil {
		return undecodable(p.name, r.GetKey(), err)
	}
	if answer.GetBoundAtMs() == 0 {
		r.Answers = append(r.Answers, &quernv1.KeptAnswer{IdempotencyKey: string(id), Record: answer})
	}
	return nil
}

// readMessages adds to r the messages in the key's inbox, followed by those that are still in transit.
func (p *exporter) readMessages(ctx context.Context, shard uint32, r *quernv1.KeyRecord) error {
	if !p.sends() {
		return nil
	}
	prefix := record.AppendMailPrefix(nil, p.name, r.GetKey())
	var malformed error
	var marks record.InboxMarks
	size := 0
	exceedsBudget := func() bool {
		return p.s.MemoryBudget > 0 && int64(messageCopies*size+messageOverhead*len(r.GetMessages())) > p.s.MemoryBudget
	}
	err := p.s.Records.Scan(ctx, shard, prefix, record.PrefixEnd(prefix), func(key, value []byte) bool {
		message := new(storev1.MessageRecord)
		malformed = record.DecodeMessage(bytes.Clone(value), message)
		switch number := binary.BigEndian.Uint64(key[len(key)-8:]); {
		case number < record.MarkCount:
			marks[number] = message.GetOriginNumber()
		case marks.Removes(message, number):
		case message.GetMethod() != kind.MethodExpire: // an import sets this reminder again
			if marks.Outlives(message, number) {
				message.Task.AfterExpiry = true
			}
			if record.IsSurplusTask(message) {
				record.AdmitSurplusTask(message)
			}
			record.EndCopiedTask(message)
			r.Messages = append(r.Messages, message)
			size += len(value)
		}
		return malformed == nil && size <= maxMessageBytes && !exceedsBudget()
	})
	if malformed != nil {
		return undecodable(p.name, r.GetKey(), malformed)
	}
	if size > maxMessageBytes {
		return failure.New(failure.Limit, "more than %d bytes of messages wait at %s/%s, which no import could read; let them run first, or make a backup instead",
			maxMessageBytes, p.name, r.GetKey())
	}
	if exceedsBudget() {
		return failure.New(failure.Limit, "the messages that wait at %s/%s do not fit into the node's memory budget of %d bytes; "+
			"let them run first, export from a node with more memory, or make a backup instead", p.name, r.GetKey(), p.s.MemoryBudget)
	}
	if err != nil {
		return err
	}
	return p.addIncoming(ctx, r)
}

// addIncoming adds to r the messages in outboxes that the key's shard has not accepted yet.
func (p *exporter) addIncoming(ctx context.Context, r *quernv1.KeyRecord) error {
	arrivals := record.Arrivals{Store: p.s.Records}
	for _, sent := range p.incoming[r.GetKey()] {
		arrived, err := arrivals.Has(ctx, sent.outbox, sent.Outgoing)
		if err != nil {
			return err
		}
		if arrived {
			continue
		}
		message := new(storev1.MessageRecord)
		if err := codec.Unmarshal(sent.Message, message); err != nil {
			return undecodable(p.name, r.GetKey(), err)
		}
		message.NextAtMs = max(message.GetSentAtMs(), 1)
		r.Messages = append(r.Messages, message)
	}
	return nil
}
