package main

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// role is the environment variable that makes the test binary run as a program.
const role = "REPORTS_TEST_ROLE"

func TestMain(m *testing.M) {
	switch os.Getenv(role) {
	case "orders":
		main()
	case "projector":
		ctx := context.Background()
		node, err := client.Dial(ctx, os.Args[1])
		for err == nil {
			err = project(ctx, node, os.Args[2])
		}
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	default:
		m.Run()
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestOrdersOfTheFirstVersion(t *testing.T) {
	ctx := t.Context()
	store := grains.Write[orderV1, struct{}]("Order", "Store")
	w := grainstest.New(t, grains.New("Order", grains.OnWrite(store, func(o *orderV1, _ *grains.Turn, in orderV1) (struct{}, error) {
		*o = in
		return struct{}{}, nil
	})))
	for key, isPaid := range map[string]bool{"a": true, "b": false} {
		_, err := store.Call(ctx, w, key, orderV1{Customer: "alice", Placed: w.Now(), Paid: isPaid})
		must(t, err)
	}

	must(t, w.Deploy(orders))
	w.Settle()
	var statuses []string
	for order, err := range OrderIndexes.ByCustomer.Find(ctx, w, "alice") {
		must(t, err)
		statuses = append(statuses, order.State.Status)
	}
	if fmt.Sprint(statuses) != "[paid unpaid]" {
		t.Errorf("got %v", statuses)
	}
	for before, want := range map[time.Time]int64{w.Now(): 0, w.Now().Add(time.Hour): 1} {
		if got, err := OrderIndexes.Unpaid.Where("", "<", before).Count(ctx, w); got != want || err != nil {
			t.Errorf("got %d unpaid orders and %v, want %d", got, err, want)
		}
	}
}

func TestTypes(t *testing.T) {
	grainstest.CheckTypes(t, "testdata/types.json", orders)
}
