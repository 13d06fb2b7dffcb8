package query

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind/fanout"
	"github.com/quern-io/quern/internal/values/codec"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// eachOutgoing calls visit for each message in a shard's outbox, including the messages in the
// envelopes of feeds. The field Message of its first argument is valid only during the call.
func (s *Scanner) eachOutgoing(ctx context.Context, shard uint32, visit func(record.Outgoing, *storev1.MessageRecord)) error {
	var malformed error
	err := s.Records.Scan(ctx, shard, []byte{record.TableOutbox}, []byte{record.TableOutbox + 1}, func(key, value []byte) bool {
		malformed = eachInRecord(key, value, visit)
		return malformed == nil
	})
	return cmp.Or(err, malformed)
}

// eachInRecord is like eachOutgoing for one record.
func eachInRecord(key, value []byte, visit func(record.Outgoing, *storev1.MessageRecord)) error {
	messages, err := record.ParseOutbox(key, value)
	for i := 0; i < len(messages) && err == nil; i++ {
		out, m := messages[i], new(storev1.MessageRecord)
		switch err = record.DecodeMessage(out.Message, m); {
		case err != nil:
		case m.GetMethod() == fanout.MethodEnvelope && m.GetRefusal() == nil:
			err = eachEnclosed(m, func(m *storev1.MessageRecord, encoded []byte) {
				out.Message = encoded
				visit(out, m)
			})
		default:
			visit(out, m)
		}
	}
	return err
}

// eachEnclosed calls visit for each message in an envelope. encoded is valid only during the call.
func eachEnclosed(envelope *storev1.MessageRecord, visit func(m *storev1.MessageRecord, encoded []byte)) error {
	e, err := fanout.Open(envelope)
	if err != nil {
		return err
	}
	var encoded []byte
	for subscriber := range e.Keys() {
		for i := range e.Len(subscriber) {
			m := new(storev1.MessageRecord)
			e.Unpack(m, subscriber, i)
			if encoded, err = codec.Append(encoded[:0], m); err != nil {
				return err
			}
			visit(m, encoded)
		}
	}
	return nil
}

// readOutboxes finds the messages in transit to grains of the kind. It also records whether any
// shard is still delivering messages, that is, whether its grains are neither paused nor read-only.
func (p *exporter) readOutboxes(ctx context.Context) error {
	s := p.s
	found, paused := make([]map[string][]inTransit, s.Shards), make([]bool, s.Shards)
	err := s.eachShard(func(shard uint32) error {
		err := s.Records.Read(ctx, shard, [][]byte{{record.TablePause}, {record.TableBlocks}}, func(i int, value []byte) {
			if i == 0 {
				paused[shard] = true
				return
			}
			blocks, _ := record.DecodeBlocks(value) // a damaged record is not known to stay read-only
			if _, readOnly := blocks[record.ReadOnly]; readOnly {
				paused[shard] = true
			}
		})
		if err != nil {
			return err
		}
		return s.eachOutgoing(ctx, shard, func(out record.Outgoing, m *storev1.MessageRecord) {
			name, key := record.Recipient(m)
			if s.storedName(name) != p.name || !strings.HasPrefix(key, p.q.GetPrefix()) {
				return
			}
			if found[shard] == nil {
				found[shard] = make(map[string][]inTransit)
			}
			out.Message = bytes.Clone(out.Message)
			found[shard][key] = append(found[shard][key], inTransit{out, shard})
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
	for _, messages := range p.incoming {
		slices.SortStableFunc(messages, inTransit.compare)
	}
	return err
}

// complete calls readKey for each key that has More set, in key order. It returns the number of
// keys that fit in the page, which is at least one. If the last of those keys is too large for one
// record, complete also returns the cursor of its next part.
func (p *exporter) complete(ctx context.Context, records []quernv1.KeyRecord) (n int, rest *partCursor, err error) {
	var size atomic.Int64 // approximate bytes read for the page
	var unread []int
	for i := range records {
		size.Add(int64(len(records[i].GetState()) + record.Overhead))
		if records[i].GetMore() {
			unread = append(unread, i)
		}
	}
	rests := make([]*partCursor, len(unread))
	err = p.s.each(len(unread), func(at int) (err error) {
		if at > 0 && size.Load() >= 2*pageBytes {
			return nil
		}
		r := &records[unread[at]]
		rests[at], err = p.readKey(ctx, r)
		size.Add(int64(proto.Size(r)))
		if rests[at] != nil {
			size.Add(2 * pageBytes) // the page ends with this key
		}
		return err
	})
	for at, i := range unread {
		switch {
		case rests[at] != nil:
			return i + 1, rests[at], err
		case records[i].GetMore(): // not read, because the page is full
			return i, nil, err
		}
	}
	return len(records), nil, err
}

func undecodable(name, key string, err error) error {
	return failure.Wrap(err, failure.Internal, "cannot decode a record of %s/%s: %v", name, key, err)
}
