package quern_test

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/handles"
)

// sell takes one item out of stock for an order and returns how many remain.
func sell(ctx context.Context, node *quern.Node, order string) (int64, error) {
	stock := node.Counter("stock:7").IdempotencyKey(order) // retrying the order sells nothing more
	left, err := stock.AddBounded(ctx, -1, handles.AddOptions{Min: new(int64(0))})
	switch {
	case errors.Is(err, quern.Limit):
		return 0, errors.New("sold out")
	case quern.OutcomeOf(err) == quern.Unknown:
		return 0, fmt.Errorf("the sale may have happened; retry with the same order: %w", err)
	}
	return left.Value, err
}

func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "quern-example-")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	node, err := quern.Open(ctx, quern.Config{DataDir: dir})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer node.Close(ctx)

	if _, err := node.Counter("stock:7").Set(ctx, 2); err != nil {
		fmt.Println(err)
		return
	}
	for _, order := range []string{"order-1", "order-1", "order-2", "order-3"} {
		fmt.Println(sell(ctx, node, order))
	}
	// Output:
	// 1 <nil>
	// 1 <nil>
	// 0 <nil>
	// 0 sold out
}
