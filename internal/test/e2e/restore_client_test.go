//go:build system

package e2e

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
)

// TestClientFollowsRecoveredStore recovers a store from one replica while a client writes. The
// client must keep working, and the counter must agree with the outcomes that the client got.
func TestClientFollowsRecoveredStore(t *testing.T) {
	t.Parallel()
	w := newTrio(t)
	w.open("n1", "n2", "n3")
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	cfg := w.config("n1")
	cfg.Listen = w.nodes["n1"].GRPCAddr()
	c, err := client.DialWith(ctx, cfg.Listen, client.Options{Patience: clusterPatience})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	before, err := c.Counter("hits").Add(ctx, 1)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.nodes["n1"].Backup(ctx, t.TempDir()); err != nil { // the backup ensures that n1 has applied the write above
		t.Fatal(err)
	}
	w.close("n2")
	w.close("n3")

	// Without a majority these writes stay in flight. Some of the writes may reach the log of n1.
	var writers sync.WaitGroup
	var done, unknown atomic.Int64
	for range 8 {
		writers.Go(func() {
			_, err := c.Counter("hits").Add(ctx, 1)
			if f, ok := err.(*failure.Error); ok && f.Outcome() == failure.Unknown {
				unknown.Add(1)
			} else if err == nil {
				done.Add(1)
			}
		})
	}
	w.end()
	if _, err := quern.RestoreData(ctx, cfg.DataDir, cfg.DataDir, quern.RestoreOptions{}); err != nil {
		t.Fatal(err)
	}
	w.forget()
	n1, err := quern.Open(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	w.nodes["n1"] = n1
	writers.Wait()
	after, err := c.Counter("hits").Get(ctx)
	if added := after - before; err != nil || added < done.Load() || added > done.Load()+unknown.Load() {
		t.Errorf("%d were added by %d acknowledged writes and %d of unknown outcome: %v", added, done.Load(), unknown.Load(), err)
	}
}
