// Command lock uses a lock to elect a leader among several processes. Run each of these lines in
// its own terminal, then press Ctrl-C in the leader's terminal:
//
//	bin/quern serve --store memory
//	go run ./examples/lock -name ann
//	go run ./examples/lock -name bob
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
)

// campaign acquires the lock repeatedly until ctx is done, and calls the function lead each time.
// That function does the leader's work and must return soon after its context is canceled. The
// fencing token increases with every term of leadership. Include the token in everything that the
// leader writes, so that writes from a deposed leader can be recognized.
func campaign(ctx context.Context, lock quern.Lock, ttl time.Duration, lead func(ctx context.Context, token uint64)) error {
	for ctx.Err() == nil {
		lease, err := lock.Acquire(ctx, quern.LockOptions{TTL: ttl})
		if ctx.Err() != nil && err != nil {
			return nil //nolint:nilerr // the caller asked to stop
		}
		if err != nil {
			return err
		}
		serve(ctx, lease, lead)
	}
	return nil
}

// serve runs one term of leadership.
func serve(ctx context.Context, lease *quern.Lease, lead func(ctx context.Context, token uint64)) {
	term, stepDown := context.WithCancel(ctx)
	defer stepDown()
	go func() {
		select {
		case <-lease.Lost():
			stepDown()
		case <-term.Done():
		}
	}()
	lead(term, lease.Token())
	// Release the lock so that the next leader can start immediately. If the release fails, the
	// next leader waits for the lease to expire.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = lease.Release(ctx)
}

func main() {
	addr := flag.String("addr", "127.0.0.1:7411", "address of the node")
	name := flag.String("name", fmt.Sprint(os.Getpid()), "name of this process")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Stdout, *addr, *name); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out io.Writer, addr, name string) error {
	c, err := client.Dial(ctx, addr)
	if err != nil {
		return err
	}
	defer c.Close()
	return campaign(ctx, c.Lock("example:leader"), 3*time.Second, func(ctx context.Context, token uint64) {
		fmt.Fprintf(out, "%s leads, token %d\n", name, token)
		<-ctx.Done() // the leader's work goes here
		fmt.Fprintf(out, "%s steps down\n", name)
	})
}
