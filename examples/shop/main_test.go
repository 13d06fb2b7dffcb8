package main

import (
	"context"
	"fmt"
	"os"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

// role is the environment variable that makes the test binary run as a program.
const role = "SHOP_TEST_ROLE"

// set replaces an order, for the tests of the projection.
var set = grains.Write[Order, struct{}]("Order", "Set")

// deleted is the status with which set deletes an order.
const deleted = "deleted"

func TestMain(m *testing.M) {
	hashRounds = 1
	switch os.Getenv(role) {
	case "shop":
		main()
	case "orders":
		serve.Main(grains.New("Order", grains.OnWrite(set, func(o *Order, t *grains.Turn, to Order) (none struct{}, _ error) {
			*o = to
			if to.Status == deleted {
				t.Delete()
			}
			return none, nil
		}), grains.Upgrade(1, fromV1)).TrackChanges()) // the state has the same version as in the shop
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
