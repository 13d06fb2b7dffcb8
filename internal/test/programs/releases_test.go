package programs_test

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/spec"
)

// Release 2 stores its numbers in hundredths, under the same names. A value that is read as one of the other
// release is therefore wrong without being invalid.
type (
	stateV1 spec.State
	stateV2 spec.State
	valueV1 struct{ Value int }
	valueV2 struct{ Value int }
)

type stateType interface{ stateV1 | stateV2 }

type valueType interface{ valueV1 | valueV2 }

// A release holds the declarations that depend on the version of the types.
type release[S stateType, V valueType] struct {
	scale    int
	upgrades []grains.Part[S]
	table    grains.Table[int, V]
	feed     grains.Feed[V]
	hear     grains.WriteMethod[grains.Entry[V], none]
	index    grains.Index[S, int]
	floats   grains.Index[S, float64]
	readings grains.Table[time.Time, bool]
}

var (
	release1 = newRelease[stateV1, valueV1](1, nil)
	release2 = newRelease(100,
		[]grains.Part[stateV2]{grains.Upgrade(1, func(old *stateV1, s *stateV2) error {
			*s = stateV2{Number: 100 * old.Number, Notes: old.Notes}
			return nil
		})},
		grains.UpgradeValue(1, func(old valueV1) (valueV2, error) { return valueV2{100 * old.Value}, nil }))
)

// A query learns the version of a type from the kinds that its process has declared.
var _ = []*grains.Kind{declare(nil, release1), declare(nil, release2)}

func newRelease[S stateType, V valueType](
	scale int, states []grains.Part[S], values ...grains.ValueUpgrade[V],
) *release[S, V] {
	return &release[S, V]{
		scale:    scale,
		upgrades: states,
		table:    grains.NewTable[int](kindName, string(spec.Rows), values...),
		feed:     grains.NewFeed(kindName, string(spec.Entries), values...),
		hear:     grains.Write[grains.Entry[V], none](kindName, "Hear"),
		index:    grains.NewIndex[S, int](kindName, "index"),
		floats:   grains.NewIndex[S, float64](kindName, "floats"),
		readings: grains.NewTable[time.Time, bool](kindName, "readings"),
	}
}

// kind returns the kind of release 1 or 2.
func (in *interpreter) kind(release int) *grains.Kind {
	if release == 1 {
		return declare(in, release1)
	}
	return declare(in, release2)
}

func (r *release[S, V]) meaning(s *S) spec.State {
	state := spec.State(*s)
	state.Number /= r.scale
	return state
}

func (r *release[S, V]) stored(state spec.State) S {
	state.Number *= r.scale
	return S(state)
}

func (r *release[S, V]) number(v V) int { return valueV1(v).Value / r.scale }

func (r *release[S, V]) value(n int) V { return V(valueV1{n * r.scale}) }

func (r *release[S, V]) entry(e grains.Entry[V]) spec.Entry {
	return spec.Entry{Seq: int(e.Seq), Hour: hourOf(e.Time), Value: r.number(e.Value)}
}

// A listing is the result of a query, by the keys of its grains.
type listing map[string]spec.Reply

// A follower keeps a copy of the grains.
type follower struct {
	cursor grains.Cursor
	// store is the store that the cursor belongs to.
	store    *store
	states   listing
	versions map[string]uint64
}

func newFollower() *follower { return &follower{states: listing{}, versions: map[string]uint64{}} }

// list makes one try of a query as a program of the given release.
func list(ctx context.Context, to handles.Invoker, release int, q spec.Query, f *follower) (listing, error) {
	if release == 1 {
		return release1.list(ctx, to, q, f)
	}
	return release2.list(ctx, to, q, f)
}

func (r *release[S, V]) list(ctx context.Context, to handles.Invoker, q spec.Query, f *follower) (listing, error) {
	switch q.Source {
	case spec.Changes:
		return f.states, r.catchUp(ctx, to, f)
	case spec.Scan:
		return r.scanAndAddUp(ctx, to)
	case spec.Floats:
		return r.scanFloats(ctx, to)
	case spec.Totals:
		return r.countEach(ctx, to)
	case spec.Find:
		if q.Value == 1 { // no grain has the other values
			return r.collect(r.index.Where("", "in", []int{-1, 1, 3}).Scan(ctx, to, grains.Range[int]{}))
		}
		return r.collect(r.index.Find(ctx, to, q.Value))
	default:
		found := listing{}
		for m, err := range grains.All[S](ctx, to, kindName, grains.Range[string]{}) {
			if err != nil {
				return nil, err
			}
			found[m.Key] += spec.Listed(r.meaning(m.State))
		}
		return found, nil
	}
}

func (r *release[S, V]) collect(matches iter.Seq2[grains.Match[S, int], error]) (listing, error) {
	found := listing{}
	values := make(map[string][]int)
	var order []string
	for m, err := range matches {
		if err != nil {
			return nil, err
		}
		values[m.Key] = append(values[m.Key], m.Value)
		found[m.Key] = spec.Listed(r.meaning(m.State), values[m.Key]...)
		order = append(order, fmt.Sprint(m.Value, m.Key))
	}
	if !slices.IsSorted(order) {
		found[keys[0]] = spec.Reply(fmt.Sprint("the order ", order))
	}
	return found, nil
}

// countEach asks for the totals of each grain by itself, because the grains may be changing.
func (r *release[S, V]) countEach(ctx context.Context, to handles.Invoker) (listing, error) {
	found := listing{}
	for _, key := range keys {
		totals, err := r.index.WithTag(key).CountBy(ctx, to, "")
		if err != nil {
			return nil, err
		}
		var values []int
		for _, total := range totals {
			values = append(values, slices.Repeat([]int{total.Value}, int(total.Count))...)
			found[key] = spec.Counted(values...)
		}
	}
	return found, nil
}

// scanAndAddUp scans the index, and compares its totals with the states. No grain may change meanwhile.
func (r *release[S, V]) scanAndAddUp(ctx context.Context, to handles.Invoker) (listing, error) {
	want := make([]grains.Total[int], 3) // by value
	var rows []string
	found, err := r.collect(func(yield func(grains.Match[S, int], error) bool) {
		for m, err := range r.index.Scan(ctx, to, grains.Range[int]{}) {
			if err == nil && slices.Contains(spec.IndexValues(r.meaning(m.State)), m.Value) {
				want[m.Value].Value = m.Value
				rows = append(rows, fmt.Sprint(m.Key, " ", m.Value))
				want[m.Value].Count++
				want[m.Value].Sum += int64(m.Value)
			}
			if !yield(m, err) {
				return
			}
		}
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(rows) // a set is ordered by key
	half := grains.Range[int]{Skip: len(rows) / 2, KeysOnly: true}
	rest, _, err := r.index.Where("", "in", []int{2, 0, 1}).Page(ctx, to, half, 100)
	if err != nil {
		return nil, err
	}
	if !slices.EqualFunc(rest, rows[half.Skip:], func(m grains.Match[S, int], row string) bool { return fmt.Sprint(m.Key, " ", m.Value) == row }) {
		found[keys[0]] = spec.Reply(fmt.Sprint("the second half ", rest, " of ", rows))
	}
	want = slices.DeleteFunc(want, func(total grains.Total[int]) bool { return total.Count == 0 })
	totals, err := r.index.SumBy(ctx, to, "", "")
	if err == nil && !slices.Equal(totals, want) {
		found[keys[0]] = spec.Reply(fmt.Sprint("the totals ", totals, " instead of ", want))
	}
	return found, err
}

// scanFloats is like scanAndAddUp for the index of floats.
func (r *release[S, V]) scanFloats(ctx context.Context, to handles.Invoker) (listing, error) {
	found := listing{}
	values := make(map[string][]float64)
	var all []float64
	for m, err := range r.floats.Scan(ctx, to, grains.Range[float64]{KeysOnly: true}) {
		if err != nil {
			return nil, err
		}
		all = append(all, m.Value)
		values[m.Key] = append(values[m.Key], m.Value)
		found[m.Key] = spec.ListedFloats(values[m.Key])
	}
	sum, err := r.floats.SumFloat(ctx, to, "")
	if err == nil && (sum != spec.FloatSum(all) || !slices.IsSorted(all)) {
		found[keys[0]] = spec.Reply(fmt.Sprint("the sum ", sum, " of ", all))
	}
	return found, err
}

// catchUp applies changes to a follower's copy until it has caught up.
func (r *release[S, V]) catchUp(ctx context.Context, to handles.Invoker, f *follower) error {
	for page, err := range grains.Changes[S](ctx, testnode.FewChanges{To: to, Limit: 2}, kindName, f.cursor) {
		if err != nil {
			return err
		}
		for _, c := range page.Changes {
			switch {
			case c.Version < f.versions[c.Key]:
				f.states[c.Key] = "an earlier state after a later one"
				return nil
			case c.State == nil:
				delete(f.states, c.Key)
			default:
				f.states[c.Key] = spec.Listed(r.meaning(c.State))
			}
			f.versions[c.Key] = c.Version
		}
		f.cursor = page.Cursor
		if page.CaughtUp {
			break
		}
	}
	return nil
}

// renamed stands in for every type of an incompatible release.
type renamed struct{ Renamed int }

// places are the places in which an incompatible release has renamed all fields.
var places = []spec.Place{
	spec.States, spec.Rows, spec.Entries, spec.Tasks,
	spec.Requests(spec.Write), spec.Requests(spec.Internal), spec.Requests(spec.Slow),
}

// incompatible returns a kind that has the versions of a release, and would misread all of its places.
func incompatible(release int) *grains.Kind {
	var parts []grains.Part[renamed]
	var values []grains.ValueUpgrade[renamed]
	if release == 2 {
		parts = append(parts, grains.Upgrade(1, func(*stateV1, *renamed) error { return nil }))
		values = append(values, grains.UpgradeValue(1, func(valueV1) (renamed, error) { return renamed{}, nil }))
	}
	for method := range writes {
		parts = append(parts, unused[renamed, answer](string(method)))
	}
	parts = append(parts, unused[grains.Entry[renamed], none]("Hear"), grains.OnTask(
		grains.NewTask[renamed, answer](kindName, "Task"),
		func(*grains.TaskTurn, renamed) (answer, error) { return answer{}, errPlanned },
		func(*renamed, *grains.Turn, grains.Result[renamed, answer]) error { return errPlanned }))
	return grains.New(kindName, parts...).Keeps(
		release1.readings,
		grains.NewTable[int](kindName, string(spec.Rows), values...),
		grains.NewFeed(kindName, string(spec.Entries), values...))
}

func unused[Q, A any](method string) grains.Part[renamed] {
	return grains.OnWrite(grains.Write[Q, A](kindName, method), func(*renamed, *grains.Turn, Q) (out A, err error) {
		return out, errPlanned
	})
}

// names reports whether the refusal of an incompatible release names a place. err may be nil.
func names(err error, p spec.Place) bool {
	text := fmt.Sprint(err)
	return strings.Contains(text, " "+string(p)+".") || (p == spec.Entries && strings.Contains(text, " Hear.request."))
}
