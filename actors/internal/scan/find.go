package scan

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// query is one request for a page of an index. A query without an index reads the states themselves, as an
// index whose values are the keys.
type query struct {
	*quernv1.KeyServiceFindRequest

	kind    kind.Indexer
	index   kind.Index
	cursors cursors
	shards  []uint32
	// prefix is common to the keys of the entries. from and to bound the keys that are still to be read.
	prefix, from, to []byte
}

// Find returns a page of the grains that match a request, whose limit must be positive. If the error is
// INDEX_NOT_READY, the second result reports whether the index is being built.
func (s *Scanner) Find(ctx context.Context, k kind.Indexer, in *quernv1.KeyServiceFindRequest) (_ *quernv1.KeyServiceFindResponse, building bool, _ error) {
	q, err := s.newQuery(k, in)
	if err != nil {
		return nil, false, err
	}
	out, building, err := s.find(ctx, q)
	if err != nil { // an outdated marker may be the cause
		s.memoOf(k.Name()).forgetMarkers()
	}
	return out, building, err
}

func (s *Scanner) find(ctx context.Context, q *query) (_ *quernv1.KeyServiceFindResponse, building bool, err error) {
	k := q.kind
	var marked []uint32
	if q.index.Name != "" {
		marked = q.shards
	}
	// An index has been complete throughout if its markers are the same before and after the scan. The
	// reads of an earlier query will do for before.
	before, after := s.memoOf(k.Name()).lastMarkers(), make(markers, s.Shards)
	if !before.complete(q.index, marked) {
		if before, err = s.readMarkers(ctx, k.Name(), marked); err != nil {
			return nil, false, err
		}
		if stuck, err := before.check(k.Name(), q.index, marked); err != nil {
			return nil, !stuck, err
		}
	}
	if s.Exclusive && !s.memoOf(k.Name()).rebuilds.Load() {
		marked = nil
	}
	hits, complete, err := s.findHits(ctx, q)
	if err != nil {
		return nil, false, err
	}
	page, next := hits, []byte(nil)
	if q.GetTag() != "" {
		page = slices.DeleteFunc(slices.Clone(hits), func(h *hit) bool { return keyspace.Tag(h.key) != q.GetTag() })
	}
	read, err := s.readHits(ctx, k.Name(), page[:min(len(page), int(q.GetLimit()))], marked, after)
	switch {
	case err != nil:
		return nil, false, err
	case len(read) < len(page):
		next = read[len(read)-1].position
	case !complete:
		next = hits[len(hits)-1].position
	}
	// A program without the index may have taken over a shard and removed entries during the scan.
	for _, shard := range marked {
		if before.built(shard, q.index) != after.built(shard, q.index) {
			return nil, true, failure.New(failure.IndexNotReady, "shard %d is building the index %s of %s again", shard, q.index.Name, k.Name()).After(readyRetryAfter)
		}
	}
	read = slices.DeleteFunc(read, q.outdated)
	if err := s.present(ctx, k, read, q.GetBinary()); err != nil {
		return nil, false, err
	}
	return q.response(read, next), false, nil
}

func (s *Scanner) newQuery(k kind.Indexer, in *quernv1.KeyServiceFindRequest) (*query, error) {
	q := &query{KeyServiceFindRequest: in, kind: k, index: kind.Index{Type: kind.KeyString}}
	q.prefix = record.AppendStateKey(nil, k.Name(), "")
	if name := in.GetIndex(); name != "" {
		at := slices.IndexFunc(k.Indexes(), func(index kind.Index) bool { return index.Name == name })
		if at < 0 || name == kind.Changes {
			return nil, unknownIndex(k, in.GetKind(), name)
		}
		q.index, q.prefix = k.Indexes()[at], record.AppendIndexPrefix(nil, k.Name(), name)
	}
	if want := in.GetValueType(); want != "" && want != string(q.index.Type) {
		return nil, failure.New(failure.InvalidField, "the index %s of %s has values of the type (%s), not (%.200s)", q.index.Name, in.GetKind(), q.index.Type, want)
	}
	if tag := in.GetTag(); tag != "" {
		if keyspace.Check(tag) != nil || keyspace.Tag(tag) != tag {
			return nil, failure.New(failure.InvalidField, "%.200q is not a tag; the tag of the key {user42}:cart is user42", tag)
		}
		q.shards = []uint32{keyspace.Shard(tag, uint32(s.Shards))}
	} else {
		q.shards = s.allShards()
	}
	q.cursors.store = fingerprint(string(s.Store[:]))
	q.cursors.query = fingerprint(k.Name(), q.index.Name, string(q.index.Type), in.GetTag(), strconv.FormatBool(in.GetBackward()))
	if err := q.setBounds(); err != nil {
		return nil, err
	}
	return q, q.skipToCursor()
}

func (s *Scanner) allShards() []uint32 {
	shards := make([]uint32, s.Shards)
	for i := range shards {
		shards[i] = uint32(i)
	}
	return shards
}

func unknownIndex(k kind.Indexer, of, name string) error {
	var names []string
	for _, index := range k.Indexes() {
		if index.Name != kind.Changes {
			names = append(names, index.Name)
		}
	}
	return failure.New(failure.UnknownMethod, "%s has no index %.200s; it has %s", of, name, cmp.Or(strings.Join(names, ", "), "no indexes"))
}

// setBounds converts the lowest and the highest value to a range of keys.
func (q *query) setBounds() error {
	parse := q.index.Type.ValueFromJSON
	if q.index.Name == "" {
		parse = q.index.Type.FromJSON
	}
	q.from, q.to = q.prefix, record.PrefixEnd(q.prefix)
	if q.GetFrom() != "" {
		value, err := parse(boundJSON(q.index.Type, q.GetFrom()))
		if err != nil {
			return failure.Wrap(err, failure.InvalidField, "invalid value or lower bound: %v", err)
		}
		q.from = slices.Concat(q.prefix, value)
	}
	if q.GetTo() != "" {
		value, err := parse(boundJSON(q.index.Type, q.GetTo()))
		if err != nil {
			return failure.Wrap(err, failure.InvalidField, "invalid upper bound: %v", err)
		}
		q.to = record.PrefixEnd(slices.Concat(q.prefix, value))
		if q.index.Name == "" {
			q.to = slices.Concat(q.prefix, value, []byte{0})
		}
	}
	return nil
}

// skipToCursor narrows the range to the keys that follow the cursor.
func (q *query) skipToCursor() error {
	if q.GetAfter() == "" {
		return nil
	}
	position, store, err := q.cursors.decode(q.GetAfter())
	switch {
	case err != nil:
		return err
	case store != q.cursors.store:
		return failure.New(failure.InvalidCursor, "the cursor belongs to another store; pass an empty cursor to start at the beginning")
	case q.endsBefore(slices.Concat(q.prefix, position)):
		return failure.New(failure.InvalidCursor, "the cursor lies beyond the range, so it belongs to a query for other values; pass an empty cursor to start at the beginning")
	case q.GetBackward():
		q.to = slices.MinFunc([][]byte{q.to, slices.Concat(q.prefix, position)}, bytes.Compare)
	default:
		q.from = slices.MaxFunc([][]byte{q.from, slices.Concat(q.prefix, position, []byte{0})}, bytes.Compare)
	}
	return nil
}

// endsBefore reports whether the query ends before it reaches a key.
func (q *query) endsBefore(key []byte) bool {
	if q.GetBackward() {
		return bytes.Compare(key, q.from) < 0
	}
	return bytes.Compare(key, q.to) >= 0
}

// findHits reads each shard's next entries. It returns the entries in order, up to the point beyond which a
// shard may have more, and reports whether no shard has any more.
func (s *Scanner) findHits(ctx context.Context, q *query) (hits []*hit, complete bool, err error) {
	limit := recordsPerShard(int(q.GetLimit()), len(q.shards))
	probes := make([]storage.Probe, len(q.shards))
	for i, shard := range q.shards {
		probes[i] = storage.Probe{Shard: shard, From: q.from, To: q.to, Limit: limit, Backward: q.GetBackward()}
	}
	found, positions := make([][]hit, len(probes)), make([][]byte, len(probes))
	err = s.survey(ctx, probes, func(i int, key, _ []byte) {
		if len(found[i]) == 1 { // most shards have no entry or one, or else many
			found[i], positions[i] = slices.Grow(found[i], limit-1), make([]byte, 0, limit*min(len(key), 64))
		}
		start := len(positions[i])
		positions[i] = append(positions[i], key[len(q.prefix):]...)
		found[i] = append(found[i], hit{shard: probes[i].Shard, position: slices.Clip(positions[i][start:])})
	})
	if err != nil {
		return nil, false, err
	}
	order := bytes.Compare
	if q.GetBackward() {
		order = func(a, b []byte) int { return bytes.Compare(b, a) }
	}
	var end []byte
	for _, some := range found {
		if len(some) == limit && (end == nil || order(some[limit-1].position, end) < 0) {
			end = some[limit-1].position
		}
	}
	var scratch []byte
	for _, some := range found {
		for i := 0; i < len(some) && (end == nil || order(some[i].position, end) <= 0); i++ {
			h := &some[i]
			if scratch, h.key, err = q.split(scratch[:0], h.position); err != nil {
				return nil, false, err
			}
			hits = append(hits, h)
		}
	}
	slices.SortFunc(hits, func(a, b *hit) int { return order(a.position, b.position) })
	return hits, end == nil, nil
}

var errEntry = errors.New("an entry of the index is malformed")

// split appends the JSON of the value in a position to text, and also returns the grain's key.
func (q *query) split(text, position []byte) (value []byte, key string, err error) {
	if q.index.Name == "" {
		value, err = q.index.Type.ToJSON(position)
		return value, string(position), err
	}
	value, rest, ok := q.index.Type.CutValue(text, position)
	if !ok {
		return nil, "", errEntry
	}
	return value, string(rest), nil
}

// outdated reports whether a grain has lost the value since its entry was read.
func (q *query) outdated(h *hit) bool {
	if q.index.Name == "" {
		return len(h.state) == 0
	}
	entry := kind.AppendIndexName(make([]byte, 0, 64), q.index.Name)
	return !h.envelope.Entries.Has(append(entry, h.position[:len(h.position)-len(h.key)]...))
}

// response returns a page. next is the position after which the query continues, or nil.
func (q *query) response(hits []*hit, next []byte) *quernv1.KeyServiceFindResponse {
	out := &quernv1.KeyServiceFindResponse{Grains: make([]*quernv1.FoundGrain, len(hits))}
	grains := make([]quernv1.FoundGrain, len(hits)) // one allocation for all
	var value []byte
	for i, h := range hits {
		g := &grains[i]
		value, _, _ = q.split(value[:0], h.position) // findHits has checked the position
		g.Key = h.key
		g.Value = string(value)
		g.Cursor = q.cursors.encode(h.position)
		g.StateVersion = q.kind.StateVersion()
		if h.isJSON {
			g.State = string(h.state)
		} else {
			g.BinaryState = h.state
		}
		out.Grains[i] = g
	}
	if next != nil {
		out.Next = q.cursors.encode(next)
	}
	return out
}
