package grains

import (
	"cmp"
	"context"
	"encoding/json"
	"iter"
	"slices"
	"strconv"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Cursor is a position in a query, or in the changes of a kind. It is printable, safe in a URL, and valid
// on every node. The empty cursor is the beginning.
type Cursor string

// Range selects a part of an [Index], or of the keys of a kind. The zero Range selects everything.
type Range[K comparable] struct {
	// From and To are the lowest and the highest value to include. Nil means no bound.
	From, To *K
	// Backward starts at the highest value.
	Backward bool
	// Tag selects only the grains whose keys have this tag, so that only one shard is read.
	Tag string
	// After continues an earlier query after one of its matches. The query must have had the same direction,
	// conditions and tag. A bound may move, and nothing follows a match that lies beyond the end of the range.
	After Cursor
	// KeysOnly leaves the State of each match nil. On a store with snapshots, a page of a declared index then reads no states.
	KeysOnly bool
	// Skip omits this number of matches, for numbered pages. It counts from After, so reset it when you continue with a
	// cursor. The node reads the entries that it skips, but their states only for [ByKey].
	Skip int
}

// Match is a grain that a query has found.
type Match[S any, K comparable] struct {
	Key string
	// Value is the value under which the grain was found. Times are in UTC.
	Value K
	// State is a copy of a durable state that has the value, or nil; see [Range].
	State *S
	// Cursor continues the query after this match; see [Range].
	Cursor Cursor
}

// Find yields the grains that have the given value, in the order of their keys. See [Index.Scan].
func (ix Index[S, K]) Find(ctx context.Context, to handles.Invoker, value K) iter.Seq2[Match[S, K], error] {
	return ix.Scan(ctx, to, Range[K]{From: &value, To: &value})
}

// Scan yields the grains that have a value in the range, ordered by value and then by key. A grain appears
// once for each such value. An error ends the iteration.
//
// A query sees every write that was acknowledged before it began. It reads page by page, and yields a grain only for the
// values that it had when the loop first met it. So the loop's body may change the grain without meeting it again, and
// the loop keeps the keys that it has yielded in memory. A grain whose value changes before the loop reaches it may be missed.
//
// Scan fails with INDEX_NOT_READY while the existing grains are being indexed.
// It also fails if the node has another version of the state; see [Versioned].
func (ix Index[S, K]) Scan(ctx context.Context, to handles.Invoker, r Range[K]) iter.Seq2[Match[S, K], error] {
	return ix.scan(ctx, to, r, 0)
}

// maxPage is the size of the largest page, and usualPage is the size up to which Page expects its page to be full.
const maxPage, usualPage = 10_000, 64

// Page returns the first n matches of [Index.Scan], where n is from 1 to 10,000. To get the following page, pass next
// as the After of the range. next is empty if there are no further matches.
//
// A page shows one moment on the same stores as [Index.Count], unless it exceeds 2 MiB or its conditions exclude
// thousands of entries.
func (ix Index[S, K]) Page(
	ctx context.Context, to handles.Invoker, r Range[K], n int,
) (matches []Match[S, K], next Cursor, err error) {
	if n < 1 || n > maxPage {
		return nil, "", failure.New(failure.InvalidField, "the size of a page must be from 1 to %d, not %d", maxPage, n)
	}
	matches = make([]Match[S, K], 0, min(n, usualPage)) // is not null in JSON
	for m, err := range ix.scan(ctx, to, r, n+1) {
		if err != nil {
			return nil, "", err
		}
		if len(matches) == n {
			return matches, matches[n-1].Cursor, nil
		}
		matches = append(matches, m)
	}
	return matches, "", nil
}

func (ix Index[S, K]) query() *query {
	return &query{index: ix.of, state: stateTypeOf[S](), selection: ix.selection}
}

// scan is Scan for a caller that probably wants the given number of matches, which is 0 if it is unknown.
func (ix Index[S, K]) scan(ctx context.Context, to handles.Invoker, r Range[K], wanted int) iter.Seq2[Match[S, K], error] {
	return func(yield func(Match[S, K], error) bool) {
		q := ix.query()
		q.from, q.to = unsafe.Pointer(r.From), unsafe.Pointer(r.To)
		q.backward = r.Backward
		q.after = r.After
		q.keysOnly = r.KeysOnly
		q.wanted = wanted
		if r.Tag != "" {
			q.selection = q.withTag(r.Tag)
		}
		if r.Skip != 0 {
			q.where = append(slices.Clip(q.where), &quernv1.IndexCondition{Operator: kind.OperatorSkip, Value: strconv.Itoa(r.Skip)})
		}
		var m Match[S, K]
		err := q.run(ctx, to, unsafe.Pointer(&m.Value), func(found *quernv1.FoundGrain, state unsafe.Pointer) bool {
			m.Key = found.GetKey()
			m.State = (*S)(state)
			m.Cursor = Cursor(found.GetCursor())
			return yield(m, nil)
		})
		if err != nil {
			yield(Match[S, K]{}, err)
		}
	}
}

// All yields the grains of a kind whose keys are in the range, in the order of their keys. S is the type of
// the state. All is the [Index.Scan] of [ByKey].
func All[S any](ctx context.Context, to handles.Invoker, kind Name, r Range[string]) iter.Seq2[Match[S, string], error] {
	return ByKey[S](kind).Scan(ctx, to, r)
}

// States returns the states of the grains with the given keys, and omits the grains that do not exist. It makes one query
// of [ByKey] for each [MaxSetValues] keys or 900 KiB of keys, so it calls no method, and returns the same errors as [Index.Scan].
func States[S any](ctx context.Context, to handles.Invoker, kind Name, keys []string) (map[string]*S, error) {
	states := make(map[string]*S, len(keys))
	for some := range keySets(keys) {
		for m, err := range ByKey[S](kind).Where("", "in", some).scan(ctx, to, Range[string]{}, len(some)) {
			if err != nil {
				return nil, err
			}
			states[m.Key] = m.State
		}
	}
	return states, nil
}

// keySetBytes limits the JSON of a set of keys, so that its query fits into a request of 1 MiB.
const keySetBytes = 900 << 10

// keySets divides keys into sets that each fit into a query. It omits invalid keys, which no grain has.
func keySets(keys []string) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		var set []string
		size := 0
		for _, key := range keys {
			if keyspace.Check(key) != nil {
				continue
			}
			quoted, _ := json.Marshal(key) // encoding a string cannot fail
			set = append(set, key)
			size += len(quoted)
			if len(set) < MaxSetValues && size < keySetBytes {
				continue
			}
			if !yield(set) {
				return
			}
			set, size = nil, 0
		}
		if len(set) > 0 {
			yield(set)
		}
	}
}

// query is a query or a total of an Index, with its types erased.
type query struct {
	selection

	index *index
	state stateType
	// A total has none of the following.
	from, to unsafe.Pointer // nil means no bound
	backward bool
	after    Cursor
	keysOnly bool
	wanted   int
}

// prepare checks the index and the selection, and returns the reader of the states.
func (q *query) prepare() (*stateReader, error) {
	if err := cmp.Or(q.index.check(), q.err); err != nil {
		return nil, err
	}
	return stateReaderOf(q.index.of, q.state)
}

// check returns an error if the index, which may be nil, cannot be queried.
func (ix *index) check() error {
	if ix == nil {
		return failure.New(failure.InvalidField, "the index is uninitialized; create indexes with NewIndex")
	}
	if len(ix.problems) > 0 {
		return failure.New(failure.InvalidField, "%s: %s", ix, ix.problems[0])
	}
	return nil
}

// run calls found for each match, after decoding the match's value to the given address.
func (q *query) run(ctx context.Context, to handles.Invoker, value unsafe.Pointer, found func(*quernv1.FoundGrain, unsafe.Pointer) bool) error {
	states, err := q.prepare()
	if err != nil {
		return err
	}
	ix := q.index
	from, err := ix.bound(q.from)
	if err != nil {
		return err
	}
	until, err := ix.bound(q.to)
	if err != nil {
		return err
	}
	in := &quernv1.KeyServiceFindRequest{
		Kind: string(ix.of), Index: ix.Name, ValueType: string(ix.Type), From: from, To: until,
		Backward: q.backward, Tag: q.tag, After: string(q.after), Binary: true, Compact: true,
		Where: q.where, KeysOnly: q.keysOnly, Limit: uint32(q.wanted),
		StateVersions: states.readable(ix.Name != ""),
	}
	for g, err := range invoke.FindGrains(ctx, to, in) {
		if err != nil {
			return err
		}
		var state unsafe.Pointer
		if !q.keysOnly {
			state, err = states.decode(g)
		}
		if err == nil {
			err = ix.decodeValue(g, value)
		}
		if err != nil || !found(g, state) {
			return err
		}
	}
	return nil
}

// bound returns a value as JSON, or "" if its address is nil.
func (ix *index) bound(value unsafe.Pointer) (string, error) {
	if value == nil {
		return "", nil
	}
	if problem := ix.values.problem(value); problem != "" {
		return "", failure.New(failure.InvalidField, "a bound of the range %s", problem)
	}
	text, _, _ := ix.Type.CutValue(nil, ix.values.append(nil, value))
	return string(text), nil
}

// decodeValue decodes the value of a match to the given address.
func (ix *index) decodeValue(g *quernv1.FoundGrain, value unsafe.Pointer) error {
	if ix.Name == "" {
		*(*string)(value) = g.GetKey()
		return nil
	}
	var err error
	encoded := g.GetBinaryValue()
	if encoded == nil {
		encoded, err = ix.Type.ValueFromJSON([]byte(g.GetValue()))
	}
	if err == nil {
		err = ix.values.decode(encoded, value)
	}
	if err != nil {
		return failure.Wrap(err, failure.InvalidField, "cannot decode the value of %s in %s: %v", g.GetKey(), ix, err)
	}
	return nil
}
