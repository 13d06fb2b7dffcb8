// Command playground runs a local cluster for "make cluster". The command starts three nodes,
// Consul and PostgreSQL, none of which is reachable from other machines. Before exiting, the
// command stops those processes and removes their data.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
)

const (
	nodes = 3
	// startTimeout limits the startup of the whole cluster, and stopTimeout limits the shutdown of
	// one node.
	startTimeout = time.Minute
	stopTimeout  = 30 * time.Second
)

func main() {
	servers := flag.Int("servers", 1, "the number of PostgreSQL servers")
	flag.Parse()
	if flag.NArg() != 1 || *servers < 1 {
		fmt.Fprintln(os.Stderr, "usage: playground [-servers N] QUERN")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	err := run(ctx, flag.Arg(0), *servers)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "cluster:", err)
		os.Exit(1)
	}
}

// run runs the cluster until ctx ends.
func run(ctx context.Context, quern string, servers int) (err error) {
	folder, err := os.MkdirTemp("", "quern-cluster.")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(folder)) }()
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	var urls []string
	for range servers {
		pg, failed := pgproc.Start(starting)
		if failed != nil {
			return failed
		}
		defer func() { err = errors.Join(err, pg.Close()) }()
		urls = append(urls, pg.URL())
	}
	binary, err := consulproc.Find()
	if err != nil {
		return err
	}
	consul, err := consulproc.Start(starting, consulproc.Options{Binary: binary, Dir: filepath.Join(folder, "consul")})
	if err != nil {
		return err
	}
	defer consul.Kill()
	fmt.Fprintf(os.Stdout, "consul  %s, process %d\n", consul.Addr(), consul.PID())
	var all sync.WaitGroup
	defer all.Wait()
	for n := 1; n <= nodes; n++ {
		node, err := start(starting, quern, folder, n, urls[0], consul.Addr())
		if err != nil {
			return err
		}
		defer all.Go(func() { end(node) })
	}
	if err := spread(ctx, quern, urls[1:]); err != nil {
		return err
	}
	fmt.Fprintln(os.Stdout, "\nThe cluster is ready. In another terminal, try: bin/quern cluster status --addr 127.0.0.1:7401\nPress Ctrl-C to stop the cluster and delete its data.")
	<-ctx.Done()
	fmt.Fprintln(os.Stdout, "\nStopping the cluster...")
	return nil
}

// spread adds PostgreSQL servers to the store, and gives them their share of the shards.
func spread(ctx context.Context, quern string, urls []string) error {
	if len(urls) == 0 {
		return nil
	}
	store := func(args ...string) ([]byte, error) {
		out, err := exec.CommandContext(ctx, quern, append(args, "--addr", "127.0.0.1:7401")...).Output()
		if failed, ok := errors.AsType[*exec.ExitError](err); ok {
			err = fmt.Errorf("%w: %s", err, failed.Stderr)
		}
		return out, err
	}
	for i, url := range urls {
		if _, err := store("store", "add", fmt.Sprint("pg", i+2), url); err != nil {
			return err
		}
	}
	out, err := store("store", "balance", "--wait")
	fmt.Fprintf(os.Stdout, "\n%s", out)
	return err
}

// start starts a node and waits until the node has joined the cluster.
func start(ctx context.Context, quern, folder string, n int, store, consul string) (*nodeproc.Life, error) {
	logFile := filepath.Join(folder, fmt.Sprintf("n%d.log", n))
	out, err := os.Create(logFile)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	data := filepath.Join(folder, fmt.Sprintf("n%d", n))
	cmd := exec.Command(quern, "serve", "--store", store, "--consul", consul, "--cluster", "play", "--node", fmt.Sprintf("n%d", n),
		"--data", data, "--listen", fmt.Sprintf("127.0.0.1:740%d", n), "--http", fmt.Sprintf("127.0.0.1:750%d", n))
	cmd.Stdout, cmd.Stderr = out, out
	said := func() string {
		text, _ := os.ReadFile(logFile)
		return string(text)
	}
	node, err := nodeproc.StartTied(cmd, said)
	if err != nil {
		return nil, err
	}
	if err := node.Until(ctx, func() bool { return strings.Contains(said(), "node is ready") }); err != nil {
		node.Kill()
		return nil, fmt.Errorf("n%d: %w", n, err)
	}
	fmt.Fprintf(os.Stdout, "n%d      gRPC 127.0.0.1:740%d, HTTP 127.0.0.1:750%d, process %d, log %s\n", n, n, n, node.PID(), logFile)
	return node, nil
}

// end stops a node gracefully, so that the node hands over its shards.
func end(node *nodeproc.Life) {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	_, _ = node.Stop(ctx) // the user may have killed the node
}
