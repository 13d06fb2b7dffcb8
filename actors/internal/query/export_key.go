package query

import (
	"bytes"
	"context"
	"slices"
	"time"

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
	// maxTries limits how many times the export reads a key that keeps changing.
	maxTries = 8
	// A key's results are exported together with its state unless they exceed wholeAnswers or
	// wholeAnswerBytes.
	wholeAnswers     = 10_000
	wholeAnswerBytes = 33 << 20
)

// related holds the records that change together with a state, apart from its collections.
type related struct {
	// mail holds the messages, and the numbers of the messages that were accepted from other shards.
	mail []storage.Record
	// answers holds the kept results, unless manyAnswers is set.
	answers     []storage.Record
	manyAnswers bool
}

// readKey tries up to maxTries times to read a key as it was at one point in time. If the key
// is too large for one record, r becomes its first part, and readKey returns a cursor for the
// rest.
func (p *exporter) readKey(ctx context.Context, r *quernv1.KeyRecord) (rest *partCursor, err error) {
	key := r.GetKey()
	shard := keyspace.Shard(key, uint32(p.s.Shards))
	before, err := p.readRelated(ctx, shard, key)
	if err != nil {
		return nil, err
	}
	for try := 1; ; try++ {
		if len(before.answers) > 0 || before.manyAnswers {
			if err := p.awaitPurge(ctx, shard, key); err != nil {
				return nil, err
			}
		}
		*r = quernv1.KeyRecord{Key: key}
		c := &partCursor{Kind: p.name, Key: key}
		if err := p.readState(ctx, shard, r, c); err != nil {
			return nil, err
		}
		after, err := p.readRelated(ctx, shard, key)
		if err != nil {
			return nil, err
		}
		c.Changed = c.Changed || !sameRecords(before.mail, after.mail)
		// New results cause another try, but do not mark the key as changed; see doc.go.
		retry := try < maxTries && (c.Changed || !sameRecords(before.answers, after.answers))
		if !retry {
			if r.More, err = p.readEntries(ctx, shard, r, c); err != nil {
				return nil, err
			}
		}
		if retry || (c.Changed && try < maxTries) {
			before = after
			continue
		}
		r.More = r.GetMore() || after.manyAnswers
		if r.GetMore() {
			rest, after.answers = c, nil
		}
		r.Changed = c.Changed
		if err := p.readGuards(ctx, shard, r); err != nil {
			return nil, err
		}
		return rest, p.addRelated(r, slices.Concat(after.mail, after.answers))
	}
}

// awaitPurge waits for a moment if the results of a purged key are still being erased, and then fails.
func (p *exporter) awaitPurge(ctx context.Context, shard uint32, key string) error {
	const pause, pauses = 20 * time.Millisecond, 50
	if !p.sends() {
		return nil
	}
	again := time.NewTicker(pause)
	defer again.Stop()
	for range pauses {
		marked := false
		if err := p.s.Records.Read(ctx, shard, [][]byte{record.PurgeMark(p.name, key)}, func(int, []byte) { marked = true }); err != nil || !marked {
			return err
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return failure.New(failure.Overloaded, "the results of the purged grain %s/%s are still being erased", p.name, key).After(time.Second)
}

// readState reads a key's state into r, and the heads of its collections into c. It reads the heads
// before and after the state, in one call, so that even a busy grain rarely changes between the two
// reads.
func (p *exporter) readState(ctx context.Context, shard uint32, r *quernv1.KeyRecord, c *partCursor) error {
	keys := [][]byte{record.AppendStateKey(nil, p.name, c.Key)}
	if p.sends() {
		heads := record.AppendHeadsKey(nil, p.name, c.Key)
		keys = [][]byte{heads, keys[0], heads}
	}
	values := make([][]byte, len(keys))
	err := p.s.Records.Read(ctx, shard, keys, func(i int, value []byte) { values[i] = bytes.Clone(value) })
	if err != nil {
		return err
	}
	stored, err := p.s.wholeState(ctx, shard, p.name, keys[len(keys)/2], values[len(keys)/2])
	if err != nil {
		return err
	}
	if p.sends() {
		c.Heads, c.Changed = values[2], !bytes.Equal(values[0], values[2])
	}
	if record.HasHold(stored) { // the transaction may also change the collections and the messages
		var changed bool
		stored, changed, err = p.s.readUnheld(ctx, shard, p.name, c.Key, stored)
		c.Changed = c.Changed || changed
	}
	r.State = record.WithoutHeader(stored)
	if p.sends() {
		r.State, _ = kind.CutMark(r.State)
	}
	return err
}

// readGuards reads a key's fencing tokens. Tokens only increase, so reading the tokens after the
// state is safe: higher tokens reject more writes, never fewer.
func (p *exporter) readGuards(ctx context.Context, shard uint32, r *quernv1.KeyRecord) error {
	marks, err := p.s.readRecord(ctx, shard, record.AppendGuardKey(nil, p.name, r.GetKey()))
	if err != nil {
		return err
	}
	var guards storev1.GuardRecord
	if err := proto.Unmarshal(marks, &guards); err != nil {
		return undecodable(p.name, r.GetKey(), err)
	}
	r.Guards = guards.GetMarks()
	return nil
}

func sameRecords(a, b []storage.Record) bool {
	return slices.EqualFunc(a, b, func(a, b storage.Record) bool { return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.Value, b.Value) })
}

func cloneRecord(key, value []byte) storage.Record {
	return storage.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)}
}

func (p *exporter) readRelated(ctx context.Context, shard uint32, key string) (found related, err error) {
	add := func(key, value []byte) bool {
		found.mail = append(found.mail, cloneRecord(key, value))
		return true
	}
	// Read the numbers of the accepted messages before the inbox. Each of those messages is then
	// either found in the inbox or has already been applied.
	if incoming := p.incoming[key]; incoming != nil {
		marks := make([][]byte, len(incoming))
		for i, sent := range incoming {
			marks[i] = record.AppendTakenKey(nil, sent.from)
		}
		if err := p.s.Records.Read(ctx, shard, marks, func(i int, value []byte) { add(marks[i], value) }); err != nil {
			return found, err
		}
	}
	if p.sends() {
		prefix := record.AppendMailPrefix(nil, p.name, key)
		if err := p.s.Records.Scan(ctx, shard, prefix, record.PrefixEnd(prefix), add); err != nil {
			return found, err
		}
	}
	prefix, size := record.AppendDedupPrefix(nil, p.name, key), 0
	err = p.s.Records.Scan(ctx, shard, prefix, record.PrefixEnd(prefix), func(key, value []byte) bool {
		size += len(value)
		if len(found.answers) == wholeAnswers || size > wholeAnswerBytes {
			found.answers, found.manyAnswers = nil, true
			return false
		}
		found.answers = append(found.answers, cloneRecord(key, value))
		return true
	})
	return found, err
}

// addAnswer adds a kept result to r. It skips a binding, because the call that the binding protects
// has another ID after an import.
func (p *exporter) addAnswer(r *quernv1.KeyRecord, id, stored []byte) error {
	answer := new(storev1.OnceRecord)
	if err := proto.Unmarshal(stored, answer); err != nil {
		return undecodable(p.name, r.GetKey(), err)
	}
	if answer.GetBoundAtMs() == 0 {
		r.Answers = append(r.Answers, &quernv1.KeptAnswer{IdempotencyKey: string(id), Record: answer})
	}
	return nil
}

// addRelated adds to r the records that readRelated has returned, followed by the messages that are
// still in transit.
func (p *exporter) addRelated(r *quernv1.KeyRecord, records []storage.Record) error {
	taken, named := make(map[uint32]uint64), len(record.AppendDedupPrefix(nil, p.name, r.GetKey()))
	for _, one := range records {
		switch one.Key[0] {
		case record.TableDedup:
			if err := p.addAnswer(r, one.Key[named:], one.Value); err != nil {
				return err
			}
		case record.TableMail:
			message := new(storev1.MessageRecord)
			if err := record.DecodeMessage(one.Value, message); err != nil {
				return undecodable(p.name, r.GetKey(), err)
			}
			if message.GetMethod() != kind.MethodExpire { // an import sets this reminder again
				r.Messages = append(r.Messages, message)
			}
		case record.TableTaken:
			if from, highest, ok := record.ParseTaken(one.Key, one.Value); ok {
				taken[from] = highest
			}
		}
	}
	for _, sent := range p.incoming[r.GetKey()] {
		if sent.number <= taken[sent.from] {
			continue
		}
		message := new(storev1.MessageRecord)
		if err := codec.Unmarshal(sent.encoded, message); err != nil {
			return undecodable(p.name, r.GetKey(), err)
		}
		message.NextAtMs = max(message.GetSentAtMs(), 1)
		r.Messages = append(r.Messages, message)
	}
	return nil
}
