package grains_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/transaction"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestKeyedRequestIsDecodedOnce(t *testing.T) {
	const names = 1000 // each is an allocation
	r := newRig(t, newStore(), grains.New("List",
		grains.OnWrite(grains.Write[[]string, int]("List", "Add"), func(_ *int, _ *grains.Turn, in []string) (int, error) { return len(in), nil }),
		grains.OnWrite(grains.Write[[]string, int]("List", "Slow"), func(_ *int, _ *grains.SlowTurn, in []string) (int, error) { return len(in), nil }),
	))
	request, calls := "["+strings.Repeat(`"name",`, names-1)+`"name"]`, 0
	for _, method := range []string{"Add", "Slow"} {
		allocations := testing.AllocsPerRun(50, func() {
			calls++
			reply, err := r.raw("List", method, "a", strconv.Itoa(calls), quernv1.Encoding_ENCODING_JSON, request)
			if reply != strconv.Itoa(names) || err != nil {
				t.Fatal(reply, err)
			}
		})
		if allocations > 1.5*names {
			t.Errorf("%s makes %v allocations for %d names", method, allocations, names)
		}
	}
}

func TestKeyedTransactionDecodesEachRequestOnce(t *testing.T) {
	const names = 1000
	add := grains.Write[[]string, string]("List", "Add")
	r := newRigWith(t, actors.Config{Store: newStore(), Kinds: []actors.Kind{transaction.Kind{}}}, grains.New("List",
		grains.OnWrite(add, func(_ *int, _ *grains.Turn, in []string) (string, error) { return in[0], nil })))
	calls := 0
	first, second := slices.Repeat([]string{"first"}, names/2), slices.Repeat([]string{"second"}, names/2)
	allocations := testing.AllocsPerRun(50, func() {
		calls++
		txn := handles.NewTxn(r, "a").IdempotencyKey(strconv.Itoa(calls))
		replies := []grains.Reply[string]{add.In(txn, "a", first), add.In(txn, "b", second), add.In(txn, "b", []string{"short"})}
		_ = txn.Commit(t.Context()) // the replies have its error
		for i, want := range []string{"first", "second", "short"} {
			if got, err := replies[i].Value(); got != want || err != nil {
				t.Fatalf("step %d has got %q, %v", i, got, err)
			}
		}
	})
	if allocations > 1.5*names {
		t.Errorf("%v allocations for %d names", allocations, names)
	}
}
