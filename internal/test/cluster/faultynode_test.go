//go:build system || long

package cluster

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultfs"
)

// faultyEnv is the environment variable that turns the test binary into a node whose machine can have faults.
const faultyEnv = "QUERN_TEST_CLUSTER_FAULTY"

// Each fault is a duration in a file, whose path is that of the node's data directory plus one of these suffixes.
const (
	slowSyncs  = ".sync"  // is added to every sync
	clockAhead = ".clock" // is added to the time of day
)

// faultyMain runs a node with the arguments of clusterproc.Cluster.Args until the process is killed.
func faultyMain(args []string) error {
	cfg := node.Config{Insecure: true, Logger: slog.New(slog.NewTextHandler(os.Stderr, nil))}
	flags := flag.NewFlagSet(args[0], flag.ExitOnError)
	for name, to := range map[string]*string{
		"data": &cfg.DataDir, "node": &cfg.Node, "listen": &cfg.Listen, "http": &cfg.HTTP, "advertise": &cfg.Advertise,
		"store": &cfg.Store, "cluster": &cfg.Cluster, "consul": &cfg.Consul,
	} {
		flags.StringVar(to, name, "", "")
	}
	if err := flags.Parse(args[1:]); err != nil {
		return err
	}
	fault := func(suffix string) time.Duration {
		text, _ := os.ReadFile(cfg.DataDir + suffix) // without the file, there is no fault
		d, _ := time.ParseDuration(string(text))
		return d
	}
	disk := faultfs.Wrap(vfs.Default, func(op, _ string) error {
		if op == "sync" {
			time.Sleep(fault(slowSyncs))
		}
		return nil
	})
	clock := func() time.Time { return time.Now().Add(fault(clockAhead)) }
	if _, err := node.OpenIn(context.Background(), cfg, node.Environment{FS: disk, TimeOfDay: clock}); err != nil {
		return err
	}
	ready := fmt.Appendf(nil, `{"pid": %d}`, os.Getpid())
	if err := os.WriteFile(filepath.Join(cfg.DataDir, "node.json"), ready, 0o600); err != nil {
		return err
	}
	select {}
}
