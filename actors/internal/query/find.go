package query

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"
	"time"
	"unsafe"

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
	where   *Criteria
	cursors cursors
	stamp   stamp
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
	// marksFinal is set if the query tells the store which read is probably its last; see storage.WithFinal.
	marksFinal bool
	// listsLater is set if the hits get their later values.
	listsLater bool
}

// Find returns a page of the grains that match a request, whose limit must be positive. If the error is
// INDEX_NOT_READY, the second result reports whether the index is being built.
func (s *Scanner) Find(ctx context.Context, k kind.Indexer, in *quernv1.KeyServiceFindRequest) (_ *quernv1.KeyServiceFindResponse, building bool, _ error) {
	q, err := s.newQuery(k, in)
	if err != nil {
		return nil, false, err
	}
	cost := Cost{Kind: k.Name(), Index: q.index.Name, Operation: "page"}
	defer s.measure(time.Now(), &cost)
	q.listsLater = in.GetLaterValues() && !isolated(ctx) // nothing moves within the snapshot of a query method
	memo, reads := s.memoOf(k.Name()), ctx
	if s.distant() {
		reads = storage.Brief(ctx)
		q.marksFinal = memo.mayMarkFinal()
	}
	if isolationOf(ctx) == nil { // a query method has its own limit, and must not wait while it has a snapshot
		hasPlace, err := memo.pages.enter(ctx, int(in.GetLimit()), s.Remote)
		if err != nil {
			return nil, false, err
		}
		defer memo.pages.leave(hasPlace)
	}
	var hits []*hit
	var next []byte
	runs := 0
	err = s.isolate(reads, func(ctx context.Context) (err error) {
		runs++
		rest := *q
		hits, next, building, err = s.findPage(ctx, &rest)
		cost.Entries += rest.examined
		return err
	}, k.Name())
	if q.marksFinal && runs > 1 {
		memo.unmarked.Store(pagesAfterRepeat)
	}
	if err != nil { // an outdated marker may be the cause
		memo.forgetMarkers()
		return nil, building, err
	}
	cost.Results = len(hits)
	memo.pages.note(hits)
	out, err := s.respond(ctx, q, hits, next)
	return out, false, err
}

// A page ends after it has read pageEffort times as deep as usual, because its conditions may exclude nearly all entries.
const pageEffort = 256

// findPage is like findSome, but skips all that it must. With a snapshot, it continues until the page is full, because
// the caller's next request would get another snapshot.
func (s *Scanner) findPage(ctx context.Context, rest *query) (hits []*hit, next []byte, building bool, err error) {
	limit := int(rest.GetLimit())
	for rest.depth < pageEffort*recordsPerShard(limit, len(rest.shards)) {
		var some []*hit
		some, next, building, err = s.findSome(ctx, rest, limit-len(hits))
		if err != nil {
			return nil, nil, building, err
		}
		hits = append(hits, some...)
		if next == nil || len(hits) == limit || (!isolated(ctx) && rest.skip == 0) || sizeOfHits(hits) >= hitBytes {
			break
		}
		rest.skipPast(next)
	}
	for size := sizeOfHits(hits); len(hits) > 1; { // only the last hit may exceed hitBytes
		size -= sizeOfHits(hits[len(hits)-1:])
		if size < hitBytes {
			break
		}
		hits = hits[:len(hits)-1]
		next = hits[len(hits)-1].position
	}
	return hits, next, false, nil
}

func sizeOfHits(hits []*hit) (size int) {
	for _, h := range hits {
		size += len(h.position) + len(h.state)
		for _, position := range h.later {
			size += len(position)
		}
	}
	return size
}

// findSome runs one round, and returns at most limit matches, with their stored states if the query needs them. next is
// the position after which the query continues, or nil.
func (s *Scanner) findSome(ctx context.Context, q *query, limit int) (_ []*hit, next []byte, building bool, err error) {
	k := q.kind
	var complete completeness
	if q.index.Name != "" {
		if complete, building, err = s.requireComplete(ctx, k.Name(), q.shards, q.index); err != nil {
			return nil, nil, building, err
		}
	}
	if complete.empty {
		q.mixed = true
		return nil, nil, false, nil
	}
	if q.skip > roundSkips {
		if err := s.keepSnapshot(ctx); err != nil {
			return nil, nil, false, err
		}
	}
	// Only a held grain has entries that its state lacks. But without a snapshot, a hold can come and go unnoticed.
	stateless := q.needsNoRecords() && isolated(ctx)
	readsHolds := (stateless || q.skip > 0) && complete.include(kind.Index{Name: kind.Held}, q.shards)
	stateless = stateless && readsHolds
	hits, next, err := s.findHits(ctx, q, limit, readsHolds)
	if err != nil {
		return nil, nil, false, err
	}
	var after markers
	if len(complete.shards) > 0 {
		after = make(markers, s.Shards)
	}
	read := hits[:min(len(hits), limit)]
	if stateless {
		err = s.readGroup(ctx, k.Name(), nil, complete.shards, after)
	} else {
		final := q.marksFinal && (len(read) == limit || next == nil) && s.memoOf(k.Name()).oneGroup(len(read))
		read, err = s.readHits(storage.WithFinal(ctx, final), k.Name(), read, complete.shards, after)
	}
	if err != nil {
		return nil, nil, false, err
	}
	if len(read) < len(hits) {
		next = read[len(read)-1].position
	}
	if err := complete.confirm(after); err != nil {
		return nil, nil, true, err
	}
	if !stateless {
		q.noteHolds(read)
		read = slices.DeleteFunc(read, q.outdated)
	}
	if q.listsLater {
		for _, h := range read {
			h.later = q.laterPositions(h)
		}
	}
	return read, next, false, nil
}

// needsNoRecords reports whether the entries alone have all that the response needs.
func (q *query) needsNoRecords() bool { return q.GetKeysOnly() && !q.listsLater }

// laterPositions returns the other positions of a hit's grain at which the query will find it, unless the grain changes.
func (q *query) laterPositions(h *hit) [][]byte {
	return slices.DeleteFunc(q.positionsOf(h), func(position []byte) bool {
		if q.order(position, h.position) <= 0 || !q.where.InRange(position) {
			return true
		}
		matches, _ := q.where.Match(position) // the query reports a malformed entry when it reaches it
		return !matches
	})
}

// noteHolds adds to q.held.
func (q *query) noteHolds(read []*hit) {
	for _, h := range read {
		if q.held != nil && h.header.Hold != nil {
			q.held[h.key] = h.shard
		}
	}
}

// respond is like query.response for hits that have their stored states.
func (s *Scanner) respond(ctx context.Context, q *query, hits []*hit, next []byte) (*quernv1.KeyServiceFindResponse, error) {
	if q.GetKeysOnly() {
		for _, h := range hits {
			h.state = nil
		}
	} else if err := s.present(ctx, q.kind, hits, q.GetBinary()); err != nil {
		return nil, err
	}
	return q.response(hits, next)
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
	q.cursors.store = fingerprint(string(s.Store[:]))
	q.cursors.query = fingerprint(k.Name(), q.index.Name, string(q.index.Type), in.GetTag(), strconv.FormatBool(in.GetBackward()))
	q.stamp = stamp{conditions: fingerprint(q.where.Conditions()...), backward: in.GetBackward()}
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
	position, store, err := q.cursors.decode(q.GetAfter())
	if err != nil {
		return err
	}
	position, fits := q.stamp.remove(position)
	switch {
	case !fits:
		return errOtherQuery
	case store != q.cursors.store:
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

// cursorAt returns the cursor that continues after a position.
func (q *query) cursorAt(position []byte) string { return string(q.appendCursor(nil, position)) }

// appendCursor appends the result of cursorAt to text.
func (q *query) appendCursor(text, position []byte) []byte {
	return q.cursors.append(text, q.stamp.append(make([]byte, 0, 128), position))
}

// valueJSON appends the JSON of the value in a position to text.
func (q *query) valueJSON(text, position []byte) ([]byte, error) {
	if q.index.Name == "" {
		value, err := q.index.Type.ToJSON(position)
		return append(text, value...), err
	}
	value, _, ok := q.index.Type.CutValue(text, position)
	if !ok {
		return nil, ErrEntry
	}
	return value, nil
}

// outdated reports whether a grain has lost the value since its entry was read.
func (q *query) outdated(h *hit) bool {
	if q.index.Name == "" {
		return len(h.state) == 0
	}
	entry := kind.AppendIndexName(make([]byte, 0, 64), q.index.Name)
	return !h.header.Entries.Has(append(entry, h.position[:len(h.position)-len(h.key)]...))
}

// response returns a page. next is the position after which the query continues, or nil. The page takes over the states of
// the hits, which nothing may modify afterwards.
func (q *query) response(hits []*hit, next []byte) (_ *quernv1.KeyServiceFindResponse, err error) {
	out := &quernv1.KeyServiceFindResponse{Grains: make([]*quernv1.FoundGrain, len(hits))}
	grains := make([]quernv1.FoundGrain, len(hits)) // one allocation for all
	text := make([]byte, 0, 256)
	for i, h := range hits {
		g := &grains[i]
		if text, err = q.valueJSON(text[:0], h.position); err != nil {
			return nil, err
		}
		valueEnd := len(text)
		text = q.appendCursor(text, h.position)
		both := string(text)
		g.Key = h.key
		g.Value = both[:valueEnd]
		g.Cursor = both[valueEnd:]
		g.StateVersion = q.kind.StateVersion()
		if h.isJSON {
			g.State = unsafe.String(unsafe.SliceData(h.state), len(h.state))
		} else {
			g.BinaryState = h.state
		}
		out.Grains[i] = g
	}
	if next != nil {
		out.Next = q.cursorAt(next)
	}
	if q.listsLater {
		err = q.listLater(hits, out.GetGrains())
	}
	return out, err
}

// listLater adds the later values to the first match of each grain. found has an element for each hit.
func (q *query) listLater(hits []*hit, found []*quernv1.FoundGrain) error {
	lists := make([]quernv1.LaterValues, len(hits)) // one allocation for all
	repeats := make(map[string]bool)
	for i, h := range hits {
		if repeats[h.key] {
			continue
		}
		for _, position := range h.later {
			value, err := q.valueJSON(nil, position)
			if err != nil {
				return err
			}
			lists[i].Values = append(lists[i].Values, string(value))
			repeats[h.key] = true
		}
		found[i].Later = &lists[i]
	}
	return nil
}
