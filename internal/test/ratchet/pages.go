package main

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"

	"github.com/quern-io/quern/grains"
)

const orderCount, pageSize = 1024, 20

type order struct {
	At   int64
	Note string
}

var (
	place  = grains.Write[order, struct{}]("Order", "Place")
	byTime = grains.NewIndex[order, int64]("Order", "ByTime")

	placeOnce sync.Once
	errPlaced error
)

func orderKind() *grains.Kind {
	return grains.New("Order",
		grains.OnWrite(place, func(o *order, _ *grains.Turn, in order) (struct{}, error) {
			*o = in
			return struct{}{}, nil
		}),
		grains.OnIndex(byTime, func(o *order) []int64 { return []int64{o.At} }))
}

// placeOrder creates a grain that has an index. Its time is below those of placeOrders, so that no page shows it.
func placeOrder(ctx context.Context, d *doors, n int) error {
	return errorOf(place.Call(ctx, d.invoker, "old-"+idOf(n), order{At: -int64(n), Note: strings.Repeat("n", 200)}))
}

// placeOrders stores the orders during the first round, which is not counted.
func (d *doors) placeOrders(ctx context.Context) error {
	placeOnce.Do(func() {
		for i := 0; i < orderCount && errPlaced == nil; i++ {
			_, errPlaced = place.Call(ctx, d.invoker, idOf(i), order{At: int64(i + 1), Note: strings.Repeat("n", 200)})
		}
	})
	return errPlaced
}

// readNewest reads the newest orders.
func readNewest(ctx context.Context, d *doors, _ int) error {
	if err := d.placeOrders(ctx); err != nil {
		return err
	}
	newest, _, err := byTime.Page(ctx, d.invoker, grains.Range[int64]{Backward: true}, pageSize)
	if err == nil && len(newest) != pageSize {
		return fmt.Errorf("the page has %d orders, want %d", len(newest), pageSize)
	}
	return err
}

// postNewest is like readNewest, over HTTP.
func postNewest(ctx context.Context, d *doors, _ int) error {
	if err := d.placeOrders(ctx); err != nil {
		return err
	}
	request := fmt.Sprintf(`{"kind":"Order","index":"ByTime","backward":true,"limit":%d}`, pageSize)
	page, err := d.post(ctx, http.StatusOK, d.httpAddr+"/quern.v1.KeyService/Find", request, nil)
	if err == nil && strings.Count(page, `"cursor"`) != pageSize {
		return fmt.Errorf("the page does not have %d orders: %s", pageSize, page)
	}
	return err
}
