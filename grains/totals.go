package grains

import (
	"context"
	"encoding/json"
	"fmt"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Total is the total of one group of an index's entries.
type Total[K comparable] struct {
	// Value has the fields by which the entries were grouped. Its other fields are zero.
	Value K
	Count int64
	// Sum is 0 in the results of [Index.CountBy].
	Sum int64
}

// FloatTotal is like [Total], for a sum of floats.
type FloatTotal[K comparable] struct {
	Value K
	Count int64
	Sum   float64
}

// summand is the field that a total adds up, and whether the caller expects a float.
type summand struct {
	field string
	float bool
}

// Count returns the number of entries in the index; see [Index.Where] to count a part of it. A grain has one entry for
// each of its distinct values.
//
// A total reads no states. Each grain contributes exactly once, with the values that it had at some moment during the
// call, so every acknowledged write is included. That moment is the same for all grains, except in a cluster on the memory
// store, where a total may include only a part of a transaction. With several PostgreSQL servers, each server has a moment
// of its own, and the total fails with OVERLOADED if a transaction across them may have overlapped those.
//
// Count returns the same errors as [Index.Scan].
func (ix Index[S, K]) Count(ctx context.Context, to handles.Invoker) (int64, error) {
	total, err := ix.query().total(ctx, to, nil)
	return total.GetCount(), err
}

// Sum adds up an integer field of the entries, which is named as in [Index.Where]. It fails with OVERFLOW if the exact
// sum does not fit into an int64, and otherwise works like [Index.Count].
//
// The sum fails with HANDLER_FAILED if it includes equal values of one grain, because those would count once.
func (ix Index[S, K]) Sum(ctx context.Context, to handles.Invoker, field string) (int64, error) {
	total, err := ix.query().total(ctx, to, &summand{field: field})
	return total.GetSum(), err
}

// CountBy is like [Index.Count], for each group of entries that agree in the given fields, which are named as in
// [Index.Where]. The groups are ordered by those fields. Without fields, there is exactly one group. CountBy fails with
// LIMIT if there are more than 100,000.
func (ix Index[S, K]) CountBy(ctx context.Context, to handles.Invoker, by ...string) ([]Total[K], error) {
	return ix.groups(ctx, to, nil, by)
}

// SumBy is like [Index.CountBy], and also adds up a field in each group, as [Index.Sum] does.
func (ix Index[S, K]) SumBy(ctx context.Context, to handles.Invoker, field string, by ...string) ([]Total[K], error) {
	return ix.groups(ctx, to, &summand{field: field}, by)
}

// SumFloat is like [Index.Sum], for a float field. It adds exactly and rounds once, so the result does not depend on the
// order of the entries, or on their shards. It fails with OVERFLOW if the sum does not fit into a float64.
func (ix Index[S, K]) SumFloat(ctx context.Context, to handles.Invoker, field string) (float64, error) {
	total, err := ix.query().total(ctx, to, &summand{field: field, float: true})
	return total.GetFloatSum(), err
}

// SumFloatBy is like [Index.SumBy], and adds as [Index.SumFloat] does.
func (ix Index[S, K]) SumFloatBy(ctx context.Context, to handles.Invoker, field string, by ...string) ([]FloatTotal[K], error) {
	totals := []FloatTotal[K]{} // is not null in JSON
	err := ix.query().eachGroup(ctx, to, &summand{field: field, float: true}, by, func(total *quernv1.IndexTotal) unsafe.Pointer {
		totals = append(totals, FloatTotal[K]{Count: total.GetCount(), Sum: total.GetFloatSum()})
		return unsafe.Pointer(&totals[len(totals)-1].Value)
	})
	if err != nil {
		return nil, err
	}
	return totals, nil
}

func (ix Index[S, K]) groups(ctx context.Context, to handles.Invoker, sum *summand, by []string) ([]Total[K], error) {
	totals := []Total[K]{} // is not null in JSON
	err := ix.query().eachGroup(ctx, to, sum, by, func(total *quernv1.IndexTotal) unsafe.Pointer {
		totals = append(totals, Total[K]{Count: total.GetCount(), Sum: total.GetSum()})
		return unsafe.Pointer(&totals[len(totals)-1].Value)
	})
	if err != nil {
		return nil, err
	}
	return totals, nil
}

// totalRequest returns the request for a total without groups. sum is nil for a count.
func (q *query) totalRequest(sum *summand) (*quernv1.KeyServiceTotalRequest, error) {
	states, err := q.prepare()
	if err != nil {
		return nil, err
	}
	ix := q.index
	in := &quernv1.KeyServiceTotalRequest{
		Kind: string(ix.of), Index: ix.Name, ValueType: string(ix.Type), Where: q.where, Tag: q.tag,
		StateVersions: states.readable(true),
	}
	if sum != nil {
		i, err := ix.field(sum.field)
		if err != nil {
			return nil, err
		}
		if typ := ix.values[i].typ; sum.float != (typ == kind.KeyFloat) {
			return nil, failure.New(failure.InvalidField,
				"the field %q of %s has the type %s; Sum and SumBy add up integers, and SumFloat and SumFloatBy add up floats", sum.field, ix, typ)
		}
		in.Sum = position(i)
	}
	return in, nil
}

func (q *query) total(ctx context.Context, to handles.Invoker, sum *summand) (*quernv1.IndexTotal, error) {
	in, err := q.totalRequest(sum)
	if err != nil {
		return nil, err
	}
	totals, err := wire.TotalGrains(ctx, to, in)
	if err != nil {
		return nil, err
	}
	if len(totals) != 1 {
		return nil, failure.New(failure.Internal, "the node has returned %d totals of %s instead of one", len(totals), q.index)
	}
	return totals[0], nil
}

// eachGroup calls add for each group, and decodes the group's value to the address that add returns.
func (q *query) eachGroup(
	ctx context.Context, to handles.Invoker, sum *summand, by []string, add func(*quernv1.IndexTotal) unsafe.Pointer,
) error {
	in, err := q.totalRequest(sum)
	if err != nil {
		return err
	}
	ix := q.index
	var form keyForm
	for _, name := range by {
		i, err := ix.field(name)
		if err != nil {
			return err
		}
		in.By = append(in.By, position(i))
		form = append(form, ix.values[i])
	}
	totals, err := wire.TotalGrains(ctx, to, in)
	if err != nil {
		return err
	}
	for _, total := range totals {
		if err := form.decodeArray(total.GetValue(), add(total)); err != nil {
			return failure.Wrap(err, failure.InvalidField, "cannot decode the group %.200s of %s: %v", total.GetValue(), ix, err)
		}
	}
	return nil
}

// decodeArray decodes a JSON array of the form's fields into a value.
func (form keyForm) decodeArray(text string, value unsafe.Pointer) error {
	var fields []json.RawMessage
	if err := json.Unmarshal([]byte(text), &fields); err != nil {
		return err
	}
	if len(fields) != len(form) {
		return fmt.Errorf("it has %d fields instead of %d", len(fields), len(form))
	}
	var encoded []byte
	for i, f := range form {
		field, err := kind.KeyType(f.typ).ValueFromJSON(fields[i])
		if err != nil {
			return err
		}
		encoded = append(encoded, field...)
	}
	return form.decode(encoded, value)
}
