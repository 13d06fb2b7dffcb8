package scan

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// eachOutgoing calls visit for each message in a shard's outbox. encoded is valid only during the
// call.
func (s *Scanner) eachOutgoing(ctx context.Context, shard uint32, visit func(number uint64, m *storev1.MessageRecord, encoded []byte)) error {
	var malformed error
	err := s.Records.Scan(ctx, shard, []byte{record.TableOutbox}, []byte{record.TableOutbox + 1}, func(key, value []byte) bool {
		_, number, ok := record.ParseOutboxKey(key)
		if !ok {
			malformed = record.ErrKey
			return false
		}
		m := new(storev1.MessageRecord)
		if malformed = record.DecodeMessage(value, m); malformed == nil {
			visit(number, m, value)
		}
		return malformed == nil
	})
	return cmp.Or(err, malformed)
}

// isKind reports whether name is the name or an alias of the page's kind.
func (p *exporter) isKind(name string) bool {
	if name == p.name || p.kind == nil {
		return name == p.name
	}
	k, err := p.s.FindKind(name)
	return err == nil && k.Name() == p.kind.Name()
}

// readOutboxes finds the messages in transit to grains of the kind. It also records whether any
// shard is still delivering messages, that is, whether its grains are not paused.
func (p *exporter) readOutboxes(ctx context.Context) error {
	s := p.s
	found, paused := make([]map[string][]inTransit, s.Shards), make([]bool, s.Shards)
	err := s.eachShard(func(shard uint32) error {
		err := s.Records.Read(ctx, shard, [][]byte{{record.TablePause}}, func(int, []byte) { paused[shard] = true })
		if err != nil {
			return err
		}
		return s.eachOutgoing(ctx, shard, func(number uint64, m *storev1.MessageRecord, encoded []byte) {
			name, key := record.Recipient(m)
			if !p.isKind(name) || !strings.HasPrefix(key, p.q.GetPrefix()) {
				return
			}
			if found[shard] == nil {
				found[shard] = make(map[string][]inTransit)
			}
			found[shard][key] = append(found[shard][key], inTransit{shard, number, bytes.Clone(encoded)})
		})
	})
	p.out.Delivering = slices.Contains(paused, false)
	for shard, messages := range found {
		if p.incoming == nil {
			p.incoming = messages
			continue
		}
		for key := range messages {
			p.incoming[key] = append(p.incoming[key], found[shard][key]...)
		}
	}
	return err
}

// complete calls readWhole for each key whose field More is set. Once the page is too large, the
// function skips the remaining keys and leaves their field More set. The function never skips the
// first key, so that the export makes progress.
func (p *exporter) complete(ctx context.Context, records []quernv1.KeyRecord) error {
	shards := uint32(p.s.Shards)
	byShard := make([][]*quernv1.KeyRecord, shards)
	for i := range records {
		p.size.Add(int64(len(records[i].GetState()) + record.Overhead))
		if records[i].GetMore() {
			shard := keyspace.Shard(records[i].GetKey(), shards)
			byShard[shard] = append(byShard[shard], &records[i])
		}
	}
	return p.s.eachShard(func(shard uint32) error {
		for _, r := range byShard[shard] {
			if r != &records[0] && p.size.Load() >= 2*pageBytes {
				continue
			}
			if err := p.readWhole(ctx, shard, r); err != nil {
				return err
			}
			p.size.Add(int64(proto.Size(r)))
		}
		return nil
	})
}

// readWhole reads the state, kept results and messages of a key as they were at one point in time,
// and then its fencing tokens.
func (p *exporter) readWhole(ctx context.Context, shard uint32, r *quernv1.KeyRecord) error {
	var state []byte
	read := func(key []byte, to *[]byte) error {
		*to = nil
		return p.s.Records.Read(ctx, shard, [][]byte{key}, func(_ int, value []byte) { *to = append([]byte{}, value...) })
	}
	related, err := p.readRelated(ctx, shard, r.GetKey())
	for err == nil {
		if err = read(record.AppendStateKey(nil, p.name, r.GetKey()), &state); err != nil {
			break
		}
		var after []storage.Record
		if after, err = p.readRelated(ctx, shard, r.GetKey()); err != nil || slices.EqualFunc(related, after, sameRecord) {
			break
		}
		related = after
	}
	if err != nil {
		return err
	}
	r.State, r.More = state, false
	// Tokens only increase, so reading the tokens after the state is safe: higher tokens reject
	// more writes, never fewer.
	var marks []byte
	if err := read(record.AppendGuardKey(nil, p.name, r.GetKey()), &marks); err != nil {
		return err
	}
	var guards storev1.GuardRecord
	if err := proto.Unmarshal(marks, &guards); err != nil {
		return undecodable(p.name, r, err)
	}
	r.Guards = guards.GetMarks()
	return p.addRelated(r, related)
}

func sameRecord(a, b storage.Record) bool {
	return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.Value, b.Value)
}

func undecodable(name string, of *quernv1.KeyRecord, err error) error {
	return failure.Wrap(err, failure.Internal, "cannot decode a record of %s/%s: %v", name, of.GetKey(), err)
}

// readRelated reads the records that change together with a state: kept results, messages, and the
// numbers of the messages that were accepted from other shards.
func (p *exporter) readRelated(ctx context.Context, shard uint32, key string) (found []storage.Record, err error) {
	add := func(key, value []byte) bool {
		found = append(found, storage.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		return true
	}
	// Read the accepted numbers first. By the time the inbox is read, every accepted message is
	// then either in the inbox or already applied.
	if incoming := p.incoming[key]; incoming != nil {
		marks := make([][]byte, len(incoming))
		for i, sent := range incoming {
			marks[i] = record.AppendTakenKey(nil, sent.from)
		}
		if err := p.s.Records.Read(ctx, shard, marks, func(i int, value []byte) { add(marks[i], value) }); err != nil {
			return nil, err
		}
	}
	prefixes := [][]byte{record.AppendDedupPrefix(nil, p.name, key)}
	if p.sends() {
		prefixes = append(prefixes, record.AppendMailPrefix(nil, p.name, key))
	}
	for _, prefix := range prefixes {
		if err := p.s.Records.Scan(ctx, shard, prefix, record.PrefixEnd(prefix), add); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// addRelated adds to r the records that readRelated has returned, followed by the messages that are
// still in transit.
func (p *exporter) addRelated(r *quernv1.KeyRecord, related []storage.Record) error {
	taken := make(map[uint32]uint64)
	for _, one := range related {
		switch one.Key[0] {
		case record.TableDedup:
			answer := new(storev1.OnceRecord)
			if err := proto.Unmarshal(one.Value, answer); err != nil {
				return undecodable(p.name, r, err)
			}
			id := one.Key[len(record.AppendDedupPrefix(nil, p.name, r.GetKey())):]
			r.Answers = append(r.Answers, &quernv1.KeptAnswer{IdempotencyKey: string(id), Record: answer})
		case record.TableMail:
			message := new(storev1.MessageRecord)
			if err := record.DecodeMessage(one.Value, message); err != nil {
				return undecodable(p.name, r, err)
			}
			r.Messages = append(r.Messages, message)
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
			return undecodable(p.name, r, err)
		}
		message.NextAtMs = max(message.GetSentAtMs(), 1)
		r.Messages = append(r.Messages, message)
	}
	return nil
}
