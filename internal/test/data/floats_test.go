package data_test

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

func TestFloatValues(t *testing.T) {
	t.Parallel()
	type weight struct {
		Wide   float64
		Narrow float32
	}
	byWeight := grains.NewIndex[order, weight]("Order", "byWeight")
	weights := grains.OnIndex(byWeight, func(o *order) []weight {
		v, _ := strconv.ParseFloat(o.City, 64)
		return []weight{{v, float32(v)}}
	})
	total := grains.Read[struct{}, float64]("Order", "Total")
	totals := grains.OnQuery(total, func(_ *order, q *grains.Query, _ struct{}) (float64, error) { return byWeight.SumFloat(q, q, "Wide") })
	bubble.Run(t, withShards(4), func(t *testing.T, r *rig) {
		ctx := t.Context()
		r.Deploy(orders(weights, totals))
		const ascending = "-1e30 -2 -0.1 +0 -0 0.1 2.5 1e30"
		for number := range strings.FieldsSeq(ascending) {
			r.set(number, order{City: number})
		}
		for want, part := range map[string]grains.Index[order, weight]{
			ascending:       byWeight,
			"+0 -0":         byWeight.Where("Wide", "=", math.Copysign(0, -1)),
			"-1e30 -2 -0.1": byWeight.Where("Wide", "<", 0),
			"0.1":           byWeight.Where("Narrow", "=", 0.1),
			"2.5 1e30":      byWeight.Where("Narrow", ">", float32(0.1)),
		} {
			if got, err := keysOf(part.Scan(ctx, r, grains.Range[weight]{})); got != want || err != nil {
				t.Errorf("got %q, %v; want %q", got, err, want)
			}
		}
		if m, err := first(byWeight.Find(ctx, r, weight{0.1, 0.1})); m.Value != (weight{0.1, 0.1}) || err != nil {
			t.Errorf("found %v, %v", m.Value, err)
		}
		groups, err := byWeight.Where("Wide", ">=", 0).Where("Wide", "<", 1).SumFloatBy(ctx, r, "Wide", "Narrow")
		if got := fmt.Sprint(groups); got != "[{{0 0} 2 0} {{0 0.1} 1 0.1}]" || err != nil {
			t.Errorf("got the groups %s, %v", got, err)
		}
		want := 0.5
		for got, err := range total.Watch(ctx, r, "all", struct{}{}) {
			if got != want || err != nil {
				t.Fatalf("the sum is %v, %v; want %v", got, err, want)
			}
			if want == 0.75 {
				break
			}
			want = 0.75
			r.set("2.5", order{City: "2.75"})
		}

		_, err = set.Call(ctx, r, "a", order{City: "NaN"})
		wantError(t, err, failure.HandlerFailed, "NaN, which is not finite")
		_, err = byWeight.Where("Wide", "<", math.Inf(1)).Count(ctx, r)
		wantError(t, err, failure.InvalidField, "not finite")
		_, err = byWeight.Sum(ctx, r, "Wide")
		wantError(t, err, failure.InvalidField, "SumFloat")
	})
}
