//go:build system

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
)

// TestReplicatedCluster starts three nodes with empty directories. The nodes together form a
// durable store. One node is stopped and restarted twice, first with its data and then with an
// empty directory. When another node then stops, the restarted node must be able to form a
// majority with the remaining node.
func TestReplicatedCluster(t *testing.T) {
	t.Parallel()
	w := newTrio(t)
	w.open("n1", "n2", "n3")
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	c := w.dial()
	const keys = 50
	round := int64(0)
	count := func() {
		t.Helper()
		round++
		for k := range keys {
			if value, err := c.Counter(fmt.Sprint("key", k)).Add(ctx, 1); err != nil || value != round {
				t.Fatalf("key%d is %d in round %d: %v", k, value, round, err)
			}
		}
	}
	count()
	lease, err := c.Lock("job").Acquire(ctx, quern.LockOptions{TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	w.close("n3")
	count()
	w.open("n3")
	count()
	w.close("n3")
	if err := os.RemoveAll(filepath.Join(w.dir, "n3")); err != nil {
		t.Fatal(err)
	}
	count()
	w.open("n3")
	count()
	w.votes()
	w.close("n1")
	count()
	if _, err := w.nodes["n3"].Lock("job").Try(ctx, quern.LockOptions{TTL: time.Minute}); err == nil {
		t.Error("a held lock was granted")
	}
	if err := lease.Release(ctx); err != nil {
		t.Error(err)
	}
	// Stop all nodes, and start them again.
	w.close("n2")
	if err := w.nodes["n3"].Close(ctx); err != nil { // no majority is left to confirm this node's shutdown
		t.Log(err)
	}
	delete(w.nodes, "n3")
	w.open("n1", "n2", "n3")
	c = w.dial() // all nodes have new addresses
	count()
}

// TestReplicatedRefusals checks the errors of nodes that cannot join. If a node's settings
// conflict with the cluster's settings, the error must name both settings.
func TestReplicatedRefusals(t *testing.T) {
	t.Parallel()
	w := newTrio(t)
	for name, change := range map[string]func(*quern.Config){
		"the embedded store cannot be used with Consul": func(c *quern.Config) { c.Store = quern.StoreEmbedded },
		"requires a cluster": func(c *quern.Config) {
			c.Store = quern.StoreReplicated
			c.Consul = ""
			c.Cluster = ""
		},
		"cannot reach the wildcard address 0.0.0.0:0": func(c *quern.Config) { c.Listen = "0.0.0.0:0" },
		"needs DataDir": func(c *quern.Config) { c.DataDir = "" },
	} {
		cfg := w.config("n0")
		change(&cfg)
		if n, err := quern.Open(t.Context(), cfg); !errors.Is(err, quern.ErrConfig) || !strings.Contains(err.Error(), name) {
			t.Errorf("want %q: %v, %v", name, n, err)
		}
	}
	foreign := w.config("n0")
	foreign.DataDir = folderWith(t, "photo.jpg")
	if _, err := quern.Open(t.Context(), foreign); err == nil || !strings.Contains(err.Error(), "contains photo.jpg") {
		t.Errorf("in a folder with something else: %v", err)
	}
	w.open("n1", "n2", "n3")
	other := w.config("n4")
	other.Cluster = "bank"
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := quern.Open(ctx, other); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("alone in a cluster: %v", err)
	}
	w.close("n3")
	moved := w.config("n3")
	moved.Cluster = "bank"
	m, err := quern.Open(t.Context(), quern.Config{Consul: w.consul, Cluster: "bank", Node: "m", Store: quern.StoreMemory, Shards: 32})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = m.Close(context.WithoutCancel(t.Context())) }()
	if _, err := quern.Open(t.Context(), moved); err == nil || !strings.Contains(err.Error(), "the cluster's store is memory, but this node has replicated") {
		t.Errorf("in another cluster: %v", err)
	}
}

// TestSingleNodeBecomesCluster checks that a cluster adopts the data of a single node. A node with
// an outdated copy of its directory rebuilds its replica, and a node with unrelated data is
// rejected.
func TestSingleNodeBecomesCluster(t *testing.T) {
	t.Parallel()
	w := newTrio(t)
	single := func(name string) {
		n, err := quern.Open(t.Context(), quern.Config{DataDir: filepath.Join(w.dir, name), Shards: 32})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := n.Counter("hits").Add(t.Context(), 7); err != nil {
			t.Error(err)
		}
		if err := n.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
	add := func(name string, want int64) {
		t.Helper()
		if value, err := w.nodes[name].Counter("hits").Add(t.Context(), 1); err != nil || value != want {
			t.Errorf("by %s: %d, %v, want %d", name, value, err, want)
		}
	}
	single("n2")
	w.open("n1", "n2", "n3")
	add("n1", 8)
	w.votes()
	w.close("n3")
	old := filepath.Join(w.dir, "old")
	if err := os.CopyFS(old, os.DirFS(filepath.Join(w.dir, "n3"))); err != nil {
		t.Fatal(err)
	}
	add("n1", 9)
	w.open("n3")
	add("n3", 10)
	w.close("n3")
	add("n1", 11)
	if err := errors.Join(os.RemoveAll(filepath.Join(w.dir, "n3")), os.Rename(old, filepath.Join(w.dir, "n3"))); err != nil {
		t.Fatal(err)
	}
	w.open("n3")
	add("n3", 12)
	w.votes()
	w.close("n2") // the node that had the original data
	add("n3", 13)

	single("n4")
	if _, err := quern.Open(t.Context(), w.config("n4")); err == nil || !strings.Contains(err.Error(), "n4 belongs to store") {
		t.Errorf("with other data: %v", err)
	}
}

// TestMajorityLost deletes the data of a majority of the nodes. The cluster must not recover by
// itself, but the operator can start a new store from the remaining node's directory. If all
// directories are empty, the error must tell the operator what to do.
func TestMajorityLost(t *testing.T) {
	t.Parallel()
	w := newTrio(t)
	w.open("n1", "n2", "n3")
	if _, err := w.nodes["n2"].Counter("hits").Add(t.Context(), 7); err != nil {
		t.Error(err)
	}
	w.end()
	w.lose("n2", "n3")
	last := filepath.Join(w.dir, "n1")
	if _, err := quern.RestoreData(t.Context(), last, filepath.Join(w.dir, "n0"), quern.RestoreOptions{}); !errors.Is(err, quern.ErrConfig) {
		t.Errorf("into another folder: %v", err)
	}
	if b, err := quern.RestoreData(t.Context(), last, last, quern.RestoreOptions{}); err != nil || !b.Replica {
		t.Fatal(b, err)
	}
	if _, err := quern.Open(t.Context(), w.config("n1")); err == nil || !strings.Contains(err.Error(), "the cluster's id is") {
		t.Errorf("beside the former store: %v", err)
	}
	w.forget()
	w.open("n1")
	w.open("n2", "n3")
	if value, err := w.nodes["n3"].Counter("hits").Add(t.Context(), 1); err != nil || value != 8 {
		t.Errorf("it has %d, %v", value, err)
	}
	w.votes()
	w.end()

	w.lose("n1", "n2", "n3")
	ctx, cancel := context.WithTimeout(t.Context(), 12*time.Second)
	defer cancel()
	var all sync.WaitGroup
	for _, name := range []string{"n1", "n2", "n3"} {
		all.Go(func() {
			if _, err := quern.Open(ctx, w.config(name)); err == nil || !strings.Contains(err.Error(), "the data directories of all nodes are empty") {
				t.Errorf("%s with all folders empty: %v", name, err)
			}
		})
	}
	all.Wait()
}

func folderWith(t *testing.T, name string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}
