package query

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// partBytes limits the size of the entries or results in one part of a key. A part may exceed the
// limit by one record.
const partBytes = 2 << 20

// partCursor is the position of an export within a key. The key's collections come first, and then
// its kept results.
type partCursor struct {
	Kind, Key string
	// Heads is the record of the key's collections.
	Heads []byte
	// Purged is set if the results of the key are still being erased, so that the export must erase them itself.
	Purged bool
	// Done is the number of collections that have been exported.
	Done int
	// From is the key of the next entry or result to export, without its prefix.
	From []byte
}

// partCursorMark starts an encoded partCursor. Other cursors start with the name of a kind.
const partCursorMark = "/"

func (c *partCursor) encode() string {
	text, _ := json.Marshal(c) // all fields can be encoded
	return partCursorMark + base64.RawURLEncoding.EncodeToString(text)
}

// nextPart fills p.out with the part of a key at the request's cursor.
func (p *exporter) nextPart(ctx context.Context) (err error) {
	c := new(partCursor)
	text, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(p.q.GetAfter(), partCursorMark))
	if err != nil || json.Unmarshal(text, c) != nil || c.Kind == "" || c.Done < 0 || !p.asksFor(c.Kind) || !strings.HasPrefix(c.Key, p.q.GetPrefix()) {
		return p.foreignCursor()
	}
	p.setKind(c.Kind)
	r, err := p.readPart(ctx, c)
	p.out.Keys, p.out.Next = []*quernv1.KeyRecord{r}, c.Kind+"/"+c.Key
	if r.GetMore() {
		p.out.Next = c.encode()
	}
	return err
}

// readPart returns the part of a key at a cursor, and advances the cursor.
func (p *exporter) readPart(ctx context.Context, c *partCursor) (_ *quernv1.KeyRecord, err error) {
	r, shard := &quernv1.KeyRecord{Key: c.Key}, keyspace.Shard(c.Key, uint32(p.s.Shards))
	if r.More, err = p.readEntries(ctx, shard, r, c); err == nil && !r.GetMore() {
		r.More, err = p.readAnswers(ctx, shard, r, c)
	}
	return r, err
}

// readEntries adds the entries at the cursor to r, and advances the cursor. It reports whether
// entries remain.
func (p *exporter) readEntries(ctx context.Context, shard uint32, r *quernv1.KeyRecord, c *partCursor) (more bool, err error) {
	heads, err := record.DecodeHeads(c.Heads)
	if err != nil {
		return false, undecodable(p.name, c.Key, err)
	}
	if c.Done >= len(heads) {
		return false, nil
	}
	heads, room := heads[c.Done:], partBytes
	for i := 0; i < len(heads) && !more; i++ {
		h := new(heads[i].Stored())
		out := &quernv1.KeyCollection{Name: h.Name, KeyType: string(h.KeyType), Last: h.Last, Needed: h.Needed}
		if h.Len > heads[i].Len {
			out.Trimmed = heads[i].First() - 1
		}
		r.Collections = append(r.Collections, out)
		entries, prefix := h.Entries(p.name, c.Key)
		more, err = p.scanPart(ctx, shard, c, entries, prefix, &room, func(key, value []byte) error {
			e, err := exportEntry(p.kind, h, key, value)
			if err != nil {
				return undecodable(p.name, c.Key, err)
			}
			out.Entries = append(out.Entries, e)
			return nil
		})
		if err != nil {
			return false, err
		}
		if !more {
			c.Done++
			c.From = nil
		}
	}
	return more, nil
}

// readAnswers adds the kept results at the cursor to r, and advances the cursor. It reports
// whether results remain.
func (p *exporter) readAnswers(ctx context.Context, shard uint32, r *quernv1.KeyRecord, c *partCursor) (more bool, err error) {
	prefix, room := record.AppendDedupPrefix(nil, p.name, c.Key), partBytes
	answers := record.Range{From: prefix, To: record.PrefixEnd(prefix)}
	return p.scanPart(ctx, shard, c, answers, prefix, &room, func(id, value []byte) error {
		return p.addAnswer(r, c, id, value)
	})
}

// scanPart calls add for each record in a range, starting at c.From, and passes the key without
// its prefix. It subtracts the size of each record from *room. If the room is used up before the
// range ends, scanPart moves c.From to the next record and returns true.
func (p *exporter) scanPart(
	ctx context.Context, shard uint32, c *partCursor, keys record.Range, prefix []byte, room *int, add func(key, value []byte) error,
) (more bool, err error) {
	if from := slices.Concat(prefix, c.From); bytes.Compare(from, keys.From) > 0 {
		keys.From = from
	}
	if bytes.Compare(keys.From, keys.To) >= 0 {
		return false, nil
	}
	var failed error
	err = p.s.Records.Scan(ctx, shard, keys.From, keys.To, func(key, value []byte) bool {
		if key = key[len(prefix):]; *room <= 0 {
			more, c.From = true, bytes.Clone(key)
			return false
		}
		*room -= len(key) + len(value) + record.Overhead
		failed = add(key, value)
		return failed == nil
	})
	return more, cmp.Or(err, failed)
}

// exportEntry converts a stored entry. The entry's value becomes JSON if k is not nil and can
// convert the value.
func exportEntry(k *Kind, h *record.Head, key, stored []byte) (*quernv1.KeyEntry, error) {
	text, err := h.KeyType.ToJSON(key)
	if err != nil {
		return nil, failure.Wrap(err, failure.Internal, "entry %x of %s: %v", key, h.Name, err)
	}
	e, err := kind.ParseEntry(bytes.Clone(stored))
	if err != nil {
		return nil, failure.Wrap(err, failure.Internal, "entry %s of %s: %v", text, h.Name, err)
	}
	if keeper := k.Keeper(); keeper != nil && e.Type != 0 {
		if converted, ok := keeper.EntryToJSON(h.Name, e); ok {
			e = converted
		}
	}
	return &quernv1.KeyEntry{Key: string(text), Value: e.Value, Type: e.Type, Version: e.Version, AtMs: e.Time}, nil
}
