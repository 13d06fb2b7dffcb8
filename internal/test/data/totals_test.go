package data_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// row is a value for lists and totals.
type row struct {
	City   string
	Placed time.Time
	Paid   bool
	Cents  int64
}

var (
	byRow = grains.NewIndex[order, row]("Order", "byRow")
	rows  = grains.OnIndex(byRow, func(o *order) []row { return []row{{o.City, o.Placed, o.Paid, o.Cents}} })
)

func dayOf(n int) time.Time { return time.Date(2030, 1, n, 0, 0, 0, 0, time.UTC) }

// searchingStores are the stores on which even a small total searches each shard.
var searchingStores = []testStore{onMemory, withoutSnapshots}

func withRows(t *testing.T, stores []testStore, wanted []shortcut, test func(*rig)) {
	t.Helper()
	onStores(t, stores, 4, wanted, func(_ *testing.T, r *rig) {
		r.Deploy(orders(rows, labels))
		r.set("a", order{City: "Oslo", Placed: dayOf(3), Cents: 1, Labels: []string{"x", "y", "x"}})
		r.set("b", order{City: "Oslo", Placed: dayOf(2), Cents: 20, Paid: true, Labels: []string{"y"}})
		r.set("{t}c", order{City: "Oslo", Placed: dayOf(1), Cents: 300})
		r.set("{t}d", order{City: "Oslo2", Placed: dayOf(1), Cents: 4000})
		r.set("e", order{City: "", Placed: dayOf(1), Cents: -50000})
		r.set("f", order{City: "Rome", Placed: dayOf(1), Cents: 600000})
		r.set("gone", order{City: "Oslo", Cents: 7})
		r.remove("gone")
		test(r)
	})
}

func TestConditionsSelectMatchesAndTotals(t *testing.T) {
	withRows(t, testStores, ofPages, func(r *rig) {
		t, ctx := r.t, r.t.Context()
		oslo := byRow.Where("City", "=", "Oslo")
		for _, tt := range []struct {
			part grains.Index[order, row]
			keys string
			sum  int64
		}{
			{byRow, "e {t}c b a {t}d f", 554321},
			{oslo, "{t}c b a", 321},
			{oslo.Where("Paid", "=", false), "{t}c a", 301},
			{oslo.Where("Placed", ">=", dayOf(2)).Where("Placed", "<", dayOf(3)), "b", 20},
			{oslo.Where("City", "=", "Rome"), "", 0},
			{oslo.WithTag("t"), "{t}c", 300},
			{byRow.Where("City", "=", ""), "e", -50000},
			{byRow.Where("City", "^=", "Os"), "{t}c b a {t}d", 4321},
			{byRow.Where("Cents", ">", uint8(20)).Where("City", "!=", "Rome"), "{t}c {t}d", 4300},
		} {
			keys, err1 := keysOf(tt.part.Scan(ctx, r, grains.Range[row]{}))
			count, err2 := tt.part.Count(ctx, r)
			sum, err3 := tt.part.Sum(ctx, r, "Cents")
			if err := errors.Join(err1, err2, err3); err != nil || keys != tt.keys || count != int64(len(strings.Fields(keys))) || sum != tt.sum {
				t.Errorf("got %q, %d, %d, %v; want %q and %d", keys, count, sum, err, tt.keys, tt.sum)
			}
		}
		keys, err := keysOf(grains.ByKey[order]("Order").Where("", "^=", "{t}").Scan(ctx, r, grains.Range[string]{Backward: true}))
		if keys != "{t}d {t}c" || err != nil {
			t.Errorf("got the keys %q, %v", keys, err)
		}
	})
}

func TestGroups(t *testing.T) {
	withRows(t, testStores, ofTotals, func(r *rig) {
		t, ctx := r.t, r.t.Context()
		sums, err := byRow.Where("City", "^=", "O").SumBy(ctx, r, "Cents", "Paid", "City")
		want := []grains.Total[row]{
			{Value: row{City: "Oslo"}, Count: 2, Sum: 301},
			{Value: row{City: "Oslo2"}, Count: 1, Sum: 4000},
			{Value: row{City: "Oslo", Paid: true}, Count: 1, Sum: 20},
		}
		if fmt.Sprint(sums) != fmt.Sprint(want) || err != nil {
			t.Errorf("got %v, %v", sums, err)
		}
		sums, err = byRow.Where("City", "^=", "O").SumBy(ctx, r, "Cents")
		if fmt.Sprint(sums) != fmt.Sprint([]grains.Total[row]{{Count: 4, Sum: 4321}}) || err != nil {
			t.Errorf("got %v, %v without fields", sums, err)
		}
		if counts, err := byLabel.CountBy(ctx, r, ""); fmt.Sprint(counts) != "[{x 1 0} {y 2 0}]" || err != nil {
			t.Errorf("got %v, %v", counts, err)
		}
		if counts, err := byRow.Where("Cents", "=", 7).CountBy(ctx, r, "Placed"); counts == nil || len(counts) > 0 || err != nil {
			t.Errorf("got %v, %v for no entries", counts, err)
		}
	})
}

func TestPagesStayInTheirPart(t *testing.T) {
	withRows(t, testStores, nil, func(r *rig) {
		t, ctx := r.t, r.t.Context()
		oslo := byRow.Where("City", "=", "Oslo")
		for backward, want := range map[bool]string{false: "{t}c b | a | ", true: "a b | {t}c | "} {
			got, at := "", grains.Range[row]{Backward: backward, KeysOnly: backward}
			for more := true; more; more = at.After != "" {
				page, next, err := oslo.Page(ctx, r, at, 2)
				if err != nil {
					t.Fatal(err)
				}
				for _, m := range page {
					got += m.Key + " "
					if (m.State == nil) != at.KeysOnly || m.Value.City != "Oslo" {
						t.Errorf("got %+v", m)
					}
				}
				got += "| "
				at.After = next
			}
			if got != want {
				t.Errorf("got the pages %q, want %q", got, want)
			}

			// The cursors and the bounds of other cities reveal nothing of them.
			for m, err := range byRow.Scan(ctx, r, grains.Range[row]{Backward: backward}) {
				if err != nil {
					t.Fatal(err)
				}
				at = grains.Range[row]{From: &row{}, To: &row{City: "Z"}, Backward: backward, After: m.Cursor}
				keys, err := keysOf(oslo.Scan(ctx, r, at))
				if strings.ContainsAny(keys, "def") || (err != nil && !errors.Is(err, failure.InvalidCursor)) {
					t.Errorf("after %s: got %q, %v", m.Key, keys, err)
				}
			}
		}
		if page, next, err := oslo.Page(ctx, r, grains.Range[row]{}, 3); len(page) != 3 || next != "" || err != nil {
			t.Errorf("a full last page: got %d matches, %q, %v", len(page), next, err)
		}
	})
}

func TestCursorBelongsToItsConditions(t *testing.T) {
	withRows(t, testStores, nil, func(r *rig) {
		t, ctx := r.t, r.t.Context()
		oslo := byRow.Where("City", "=", "Oslo")
		_, next, err := oslo.Where("Cents", "!=", 77).Page(ctx, r, grains.Range[row]{}, 1)
		if err != nil {
			t.Fatal(err)
		}
		at := grains.Range[row]{After: next}
		for _, other := range []grains.Index[order, row]{byRow, oslo, oslo.Where("Cents", "=", 77), oslo.Where("Cents", "!=", 78), oslo.Where("Cents", "!=", 77).Where("Cents", ">", 0)} {
			_, _, err := other.Page(ctx, r, at, 5)
			wantError(t, err, failure.InvalidCursor, "conditions")
		}
		if page, _, err := byRow.Where("Cents", "!=", 77).Where("City", "=", "Oslo").Page(ctx, r, at, 5); len(page) != 2 || err != nil {
			t.Errorf("the same conditions in another order: got %v, %v", page, err)
		}
	})
}

func TestBoundsMoveBetweenPages(t *testing.T) {
	withRows(t, testStores, nil, func(r *rig) {
		for name, part := range map[string]func(int) grains.Index[order, row]{
			"a time":      func(n int) grains.Index[order, row] { return byRow.Where("Placed", "<", dayOf(9+n)) },
			"a Unix time": func(n int) grains.Index[order, row] { return byRow.Where("Cents", "<", dayOf(n).Unix()) },
			"the range":   func(n int) grains.Index[order, row] { return byRow.Where("City", "<=", fmt.Sprint("Z", n)) },
		} {
			for _, backward := range []bool{false, true} {
				_, next, err1 := part(1).Page(r.t.Context(), r, grains.Range[row]{Backward: backward}, 2)
				rest, _, err2 := part(2).Page(r.t.Context(), r, grains.Range[row]{Backward: backward, After: next}, 9)
				if err := errors.Join(err1, err2); err != nil || len(rest) != 4 {
					r.t.Errorf("%s: got %d matches, %v", name, len(rest), err)
				}
			}
		}
	})
}

// A page continues past the entries that do not meet a condition, even if a request finds only those.
func TestPageOfRareMatches(t *testing.T) {
	onEachStore(t, 2, ofPages, func(t *testing.T, r *rig) {
		r.Deploy(orders(rows))
		for i := range 100 {
			r.set(fmt.Sprint("k", i), order{Placed: dayOf(i), Paid: i%45 == 0})
		}
		for range 2 { // a checkpoint may have taken all rows out of memory, and the first read brings them back
			page, next, err := byRow.Where("Paid", "=", true).Page(t.Context(), r, grains.Range[row]{}, 2)
			if err != nil || len(page) != 2 || page[1].Key != "k45" || next != page[1].Cursor {
				t.Errorf("got %v, %q, %v", page, next, err)
			}
		}
	})
}

func TestBadTotalsAndConditions(t *testing.T) {
	withRows(t, testStores, nil, func(r *rig) {
		t, ctx := r.t, r.t.Context()
		for text, part := range map[string]grains.Index[order, row]{
			`no field "Town"; they have City, Placed`: byRow.Where("Town", "=", "Oslo").Where("City", "=", "Oslo"),
			`no field ""`: byRow.Where("", "=", "Oslo"),
			"needs a value of the type int, not float": byRow.Where("Cents", "=", 1.5),
			"has no value":      byRow.Where("City", "=", nil).WithTag("t"),
			"not valid UTF-8":   byRow.Where("City", "=", "\xff"),
			"outside the years": byRow.Where("Placed", "<", dayOf(1).AddDate(9000, 0, 0)),
			"unknown operator":  byRow.Where("City", "==", "Oslo"),
			"the tag is empty":  byRow.WithTag(""),
			"two tags":          byRow.WithTag("a").WithTag("b"),
			"uninitialized":     grains.Index[order, row]{}.Where("City", "=", "Oslo"),
		} {
			_, err := part.Count(ctx, r)
			wantError(t, err, failure.InvalidField, text)
			_, _, err = part.Page(ctx, r, grains.Range[row]{}, 1)
			wantError(t, err, failure.InvalidField, text)
		}
		_, err := byRow.Sum(ctx, r, "City")
		wantError(t, err, failure.InvalidField, "City has the type string")
		_, err = byRow.CountBy(ctx, r, "City", "City")
		wantError(t, err, failure.InvalidField, "by City twice")
		_, err = byLabel.CountBy(ctx, r, "Label")
		wantError(t, err, failure.InvalidField, "are not structs")
		_, err = grains.ByKey[order]("Order").Count(ctx, r)
		wantError(t, err, failure.InvalidField, "needs an index; Order has byRow, byLabel")
		_, _, err = byRow.Page(ctx, r, grains.Range[row]{}, 0)
		wantError(t, err, failure.InvalidField, "from 1 to 10000")
		_, err = keysOf(byRow.WithTag("a").Scan(ctx, r, grains.Range[row]{Tag: "t"}))
		wantError(t, err, failure.InvalidField, "two tags")

		in := &quernv1.KeyServiceFindRequest{Kind: "Order", Where: []*quernv1.IndexCondition{{Value: "a"}}}
		err = r.Invoke(ctx, &handles.Operation{Method: invoke.KeyFind, Request: in, Reply: new(quernv1.KeyServiceFindResponse)})
		wantError(t, err, failure.InvalidField, "call FindWhere")

		r.set("a", order{Cents: math.MaxInt64})
		_, err = byRow.Sum(ctx, r, "Cents")
		wantError(t, err, failure.Overflow, "the sum of Cents does not fit")
		if n, err := byRow.Count(ctx, r); n != 6 || err != nil {
			t.Errorf("counted %d, %v", n, err)
		}
	})
}

// Writes move entries in both directions while the total is in the middle of their shard.
func TestTotalCountsEachGrainOnce(t *testing.T) {
	onEachStore(t, 1, nil, func(t *testing.T, r *rig) {
		r.Deploy(orders(rows))
		const n = 30
		for i := range n {
			r.set(fmt.Sprint("k", i), order{Placed: dayOf(i), Cents: 1 << i})
		}
		r.Store.OnScanKeys(func(scan faultstore.KeyScan) error {
			found, seen := scan.Found, 0
			scan.Found = func(inRange int, key []byte) {
				found(inRange, key)
				seen++
				if seen == 2 {
					r.set("k0", order{Placed: dayOf(99), Cents: 1})
					r.set("k29", order{Placed: dayOf(-99), Cents: 1 << 29})
				}
			}
			return scan.Do()
		})
		if sum, err := byRow.Sum(t.Context(), r, "Cents"); sum != 1<<n-1 || err != nil {
			t.Errorf("got %b, %v", sum, err)
		}
	})
}

func TestTotalCanBeCanceled(t *testing.T) {
	withRows(t, searchingStores, nil, func(r *rig) {
		ctx, cancel := context.WithCancel(r.t.Context())
		defer cancel()
		scans := 0
		r.Store.OnScanKeys(func(scan faultstore.KeyScan) error {
			scans++
			cancel()
			return scan.Do()
		})
		if _, err := byRow.Count(ctx, r); !errors.Is(err, context.Canceled) || scans != 1 {
			r.t.Errorf("got %v after %d scans", err, scans)
		}
	})
}

func TestTotalStartsAgainAfterAFailedRead(t *testing.T) {
	withRows(t, searchingStores, nil, func(r *rig) {
		r.Store.OnScanKeys(func(scan faultstore.KeyScan) error {
			if scan.Shards[0] < 3 {
				return scan.Do()
			}
			r.Store.OnScanKeys(nil)
			return errors.Join(scan.Do(), faultstore.ErrInjected)
		})
		if n, err := byRow.Count(r.t.Context(), r); n != 6 || err != nil {
			r.t.Errorf("counted %d, %v", n, err)
		}
	})
}

func TestTotalOfAnIncompleteIndex(t *testing.T) {
	withRows(t, testStores, nil, func(r *rig) {
		r.Deploy(orders(grains.OnIndex(byCity, func(o *order) []string { return []string{o.City[:1]} })))
		_, err := byCity.Count(r.t.Context(), r)
		wantError(r.t, err, failure.IndexNotReady, "Order/e cannot be indexed")
	})
}

// An earlier release does not list the grains that it holds, and removes that index from the marker of its shards.
func TestTotalRefusesTheShardOfAnEarlierRelease(t *testing.T) {
	shared := []testStore{onReplica, onMemory, withoutSnapshots} // no other release writes to an exclusive store
	withRows(t, shared, ofTotals, func(r *rig) {
		t := r.t
		if _, err := byRow.Count(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		r.Store.OnRead(func(read faultstore.Read) error {
			found := read.Found
			read.Found = func(i int, value []byte) {
				if read.Shard == 2 && read.Keys[i][0] == 'j' {
					value = []byte(strings.Replace(string(value), "$held", "$none", 1))
				}
				found(i, value)
			}
			return read.Do()
		})
		_, err := byRow.Count(t.Context(), r)
		wantError(t, err, failure.IndexNotReady, "1 of 4 shards are not ready for totals of Order")
		if keys, err := keysOf(byLabel.Find(t.Context(), r, "y")); keys != "a b" || err != nil {
			t.Errorf("found %q, %v", keys, err)
		}
	})
}
