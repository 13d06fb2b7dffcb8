package quern_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/quern-io/quern"
)

// This program embeds a node, which opens no port, and closes it on exit.
func ExampleOpen() {
	dir, err := os.MkdirTemp("", "quern-example-")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)

	run := func(ctx context.Context) (err error) {
		node, err := quern.Open(ctx, quern.Config{DataDir: dir})
		if err != nil {
			return err
		}
		// Close finishes the calls in progress, even if a signal has canceled ctx.
		defer func() { err = errors.Join(err, node.Close(context.WithoutCancel(ctx))) }()

		views, err := node.Counter("page:42").Add(ctx, 1)
		fmt.Println("views:", views)
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	for range 2 { // the second run reads the value that the first run stored
		if err := run(ctx); err != nil {
			fmt.Println(err)
		}
	}
	// Output:
	// views: 1
	// views: 2
}
