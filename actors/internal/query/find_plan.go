package query

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file turns the request for a page into the keys to read.

// query is one request for a page of an index. A query without an index reads the states themselves, as an
// index whose values are the keys.
type query struct {
	*quernv1.KeyServiceFindRequest

	kind    kind.Indexer
	index   kind.Index
	where   *Criteria
	cursors paging.Cursors
	stamp   paging.Stamp
	shards  []uint32
	// prefix is common to the keys of the entries. from and to bound the keys that are still to be read.
	prefix, from, to []byte
	// after is the position that a merge has passed, if any. Any other query narrows from or to instead.
	after sortKey
	// skip is the number of matches that are still to be skipped.
	skip int64
	// depth adds up the depths of the rounds that skip nothing, and doublings increases that of the next one.
	depth, doublings int
	// examined counts the entries that have been read.
	examined int64
	// held, if not nil, receives the key and the shard of each grain that was read with an undecided hold.
	held map[string]uint32
	// mixed is set if the shards have different versions of the index, so that it can be used only while it is empty.
	mixed bool
	// listsLater is set if the hits get their later values.
	listsLater bool
	// compact is set if the reply leaves it to the caller to derive the values and the cursors.
	compact bool
	// spare, if not nil, has memory for the hits of the next round.
	spare *hitBuffer
}

func (s *Scanner) newQuery(k kind.Indexer, in *quernv1.KeyServiceFindRequest) (_ *query, err error) {
	q := &query{KeyServiceFindRequest: in, kind: k}
	if q.index, q.shards, err = s.sourceOf(k, in); err != nil {
		return nil, err
	}
	where, err := q.cutSkip()
	if err != nil {
		return nil, err
	}
	if q.where, err = NewCriteria(q.index, where, in.GetTag()); err != nil {
		return nil, err
	}
	q.prefix = record.AppendStateKey(nil, k.Name(), "")
	if q.index.Name != "" {
		q.prefix = record.AppendIndexPrefix(nil, k.Name(), q.index.Name)
	}
	q.cursors.Store = paging.Fingerprint(string(s.Store[:]))
	q.cursors.Query = paging.Fingerprint(k.Name(), q.index.Name, string(q.index.Type), in.GetTag(), strconv.FormatBool(in.GetBackward()))
	q.stamp = paging.Stamp{Conditions: paging.Fingerprint(q.where.Conditions()...), Backward: in.GetBackward()}
	if err := q.setBounds(); err != nil {
		return nil, err
	}
	return q, q.skipToCursor()
}

// cutSkip sets q.skip, and returns the request's other conditions.
func (q *query) cutSkip() (others []*quernv1.IndexCondition, err error) {
	for i, c := range q.GetWhere() {
		if c.GetOperator() != kind.OperatorSkip {
			others = append(others, c)
			continue
		}
		if c.GetField() != "" || len(others) < i {
			return nil, failure.New(failure.InvalidField, "the operator skip takes no field, and cannot be repeated")
		}
		q.skip, err = strconv.ParseInt(c.GetValue(), 10, 64)
		if err != nil || q.skip < 0 {
			return nil, failure.New(failure.InvalidField, "the number of matches to skip must be 0 or more, not %.30q", c.GetValue())
		}
	}
	return others, nil
}

// indexRequest is a request of KeyService.Find or KeyService.Total.
type indexRequest interface {
	GetKind() string
	GetIndex() string
	GetValueType() string
	GetTag() string
}

// sourceOf returns the index and the shards that a request reads.
func (s *Scanner) sourceOf(k kind.Indexer, in indexRequest) (index kind.Index, shards []uint32, _ error) {
	index.Type = kind.KeyString
	if name := in.GetIndex(); name != "" {
		at := slices.IndexFunc(k.Indexes(), func(index kind.Index) bool { return index.Name == name })
		if at < 0 || name == kind.Changes {
			return index, nil, failure.New(failure.UnknownMethod, "%s has no index %.200s; it has %s", in.GetKind(), name, indexNames(k))
		}
		index = k.Indexes()[at]
	}
	if want := in.GetValueType(); want != "" && want != string(index.Type) {
		return index, nil, failure.New(failure.InvalidField, "the index %s of %s has values of the type (%s), not (%.200s)",
			index.Name, in.GetKind(), index.Type, want)
	}
	tag := in.GetTag()
	if tag == "" {
		return index, s.allShards(), nil
	}
	if keyspace.Check(tag) != nil || keyspace.Tag(tag) != tag {
		return index, nil, failure.New(failure.InvalidField, "%.200q is not a tag; the tag of the key {user42}:cart is user42", tag)
	}
	return index, []uint32{keyspace.Shard(tag, uint32(s.Shards))}, nil
}

// allShards returns the number of each shard. The caller must not modify the slice.
func (s *Scanner) allShards() []uint32 {
	s.numberOnce.Do(func() {
		s.numbers = make([]uint32, s.Shards)
		for i := range s.numbers {
			s.numbers[i] = uint32(i)
		}
	})
	return s.numbers
}

// indexNames lists the indexes of a kind for a message.
func indexNames(k kind.Indexer) string {
	var names []string
	for _, index := range k.Indexes() {
		if index.Name != kind.Changes {
			names = append(names, index.Name)
		}
	}
	return cmp.Or(strings.Join(names, ", "), "no indexes")
}

// setBounds converts the conditions, the lowest value and the highest value to a range of keys.
func (q *query) setBounds() error {
	q.from, q.to = q.where.Range(q.prefix)
	if q.GetFrom() != "" {
		value, err := Bound(q.index, q.GetFrom())
		if err != nil {
			return failure.Wrap(err, failure.InvalidField, "invalid value or lower bound: %v", err)
		}
		q.startAt(slices.Concat(q.prefix, value))
	}
	if q.GetTo() != "" {
		value, err := Bound(q.index, q.GetTo())
		if err != nil {
			return failure.Wrap(err, failure.InvalidField, "invalid upper bound: %v", err)
		}
		if q.index.Name == "" {
			q.endAt(slices.Concat(q.prefix, value, []byte{0}))
		} else {
			q.endAt(record.PrefixEnd(slices.Concat(q.prefix, value)))
		}
	}
	return nil
}

// startAt and endAt narrow the range. Nothing may widen it, because a program relies on its conditions to confine a
// cursor that comes from a user.
func (q *query) startAt(key []byte) { q.from = higher(q.from, key) }

func (q *query) endAt(key []byte) { q.to = lower(q.to, key) }

// skipToCursor narrows the range to the keys that follow the cursor. That leaves none if a bound has moved past the cursor.
func (q *query) skipToCursor() error {
	if q.GetAfter() == "" {
		return nil
	}
	position, store, err := q.cursors.Decode(q.GetAfter())
	if err != nil {
		return err
	}
	position, fits := q.stamp.Remove(position)
	switch {
	case !fits:
		return paging.ErrOtherQuery
	case store != q.cursors.Store:
		return failure.New(failure.InvalidCursor, "the cursor belongs to another store; pass an empty cursor to start at the beginning")
	}
	q.skipPast(position)
	return nil
}

// skipPast narrows the query to the entries that follow a position.
func (q *query) skipPast(position []byte) {
	switch {
	case q.where.merges():
		q.after = q.sortKeyOf(position)
	case q.GetBackward():
		q.endAt(slices.Concat(q.prefix, position))
	default:
		q.startAt(slices.Concat(q.prefix, position, []byte{0}))
	}
}

func (q *query) sortKeyOf(position []byte) sortKey {
	return sortKey{position, q.where.headSize(position)}
}

// passed reports whether skipPast has excluded a position that is still in the range.
func (q *query) passed(p sortKey) bool {
	return q.after.position != nil && p.compare(q.after, q.GetBackward()) <= 0
}

// order compares two positions in the query's order.
func (q *query) order(a, b []byte) int {
	return q.sortKeyOf(a).compare(q.sortKeyOf(b), q.GetBackward())
}
