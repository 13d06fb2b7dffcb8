//go:build system

package e2e

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/poll"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestReplicatedBackup checks that one node's backup contains the writes that all nodes have
// acknowledged. The restored directory starts a new cluster, which rejects the data directories of
// the old cluster.
func TestReplicatedBackup(t *testing.T) {
	t.Parallel()
	w := newTrio(t)
	w.open("n1", "n2", "n3")
	backups := t.TempDir()
	for round := range int64(2) {
		w.addToAll(round + 1)
		if _, err := w.nodes["n2"].Backup(t.Context(), backups); err != nil {
			t.Fatal(err)
		}
	}
	w.addToAll(3)
	w.end()
	w.lose("n1", "n2")
	if _, err := quern.RestoreData(t.Context(), backups, w.config("n1").DataDir, quern.RestoreOptions{}); err != nil {
		t.Fatal(err)
	}
	refused := func(name, why string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
		defer cancel()
		if _, err := quern.Open(ctx, w.config(name)); err == nil || !strings.Contains(err.Error(), why) {
			t.Fatalf("%s: want %q: %v", name, why, err)
		}
	}
	refused("n1", "n1 holds a backup")
	w.forget()
	w.open("n1", "n2", "n4")
	refused("n3", "happens after a restore")
	w.addToAll(3)
}

// TestDamagedReplica damages a node's data directory. The node must never serve wrong data, and
// must rebuild its replica, whether it detects the damage at startup, during a read or during a backup.
func TestDamagedReplica(t *testing.T) {
	t.Parallel()
	w := newTrio(t)
	w.open("n1", "n2", "n3")
	dir := w.config("n3").DataDir
	var value int64
	var intact []byte
	// A replica that is rebuilt gets a new id, which is in its format file.
	rebuilt := func() bool {
		format, err := os.ReadFile(filepath.Join(dir, "FORMAT"))
		return err == nil && !bytes.Equal(format, intact)
	}
	backUp := func() error {
		_, err := w.nodes["n3"].Backup(t.Context(), t.TempDir())
		return err
	}
	write := func() {
		value++
		w.addToAll(value)
		err := backUp() // flushes all states to table files
		if err != nil {
			t.Fatal(err)
		}
		intact, err = os.ReadFile(filepath.Join(dir, "FORMAT"))
		if err != nil {
			t.Fatal(err)
		}
	}

	// A read does not see the damage in a block that is cached, but a backup does. Neither sees it if a
	// compaction has replaced the tables meanwhile.
	for try := 1; ; try++ {
		write()
		overwrite(t, filepath.Join(dir, "states/*.sst"))
		w.listAll("n3", value)
		if backUp() != nil || rebuilt() {
			break
		}
		if try == 10 {
			t.Fatal("the running node has not noticed that its tables are damaged")
		}
	}
	poll.Within(t, clusterPatience, "the running node rebuilds its replica", rebuilt)
	w.listAll("n3", value)
	w.votes()

	for _, files := range []string{"log/*.log", "states/*.sst"} {
		write()
		w.close("n3")
		overwrite(t, filepath.Join(dir, files))
		w.open("n3")
		w.listAll("n3", value)
		w.votes()
		if !rebuilt() {
			t.Errorf("the node has started with the damaged files %s, and has not rebuilt its replica", files)
		}
	}
	w.open() // wait until the shards are balanced
	w.close("n2")
	w.addToAll(value + 1)
}

// overwrite corrupts the first half of each file that matches pattern.
func overwrite(t *testing.T, pattern string) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	if err != nil || len(paths) == 0 {
		t.Fatal(pattern, err)
	}
	for _, path := range paths {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if errors.Is(err, fs.ErrNotExist) { // the table was removed by a compaction
			continue
		}
		size, _ := f.Seek(0, io.SeekEnd)
		_, err = f.WriteAt(bytes.Repeat([]byte{0xa5}, int(size/2)), 16)
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

// listAll waits until a node can list the counters from its replica, and checks that each counter
// has the given value.
func (w *trio) listAll(by string, want int64) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), clusterPatience)
	defer cancel()
	again := time.NewTicker(50 * time.Millisecond)
	defer again.Stop()
	for ; ; <-again.C {
		page, err := w.nodes[by].ListKeys(ctx, &quernv1.KeyServiceListRequest{Kind: handles.KindCounter, Limit: 2 * trioKeys, Values: true})
		if errors.Is(err, failure.StoreUnavailable) && ctx.Err() == nil {
			continue
		}
		wrong := slices.ContainsFunc(page.GetKeys(), func(k *quernv1.ListedKey) bool { return k.GetCounter().GetValue() != want })
		if err != nil || wrong || len(page.GetKeys()) != trioKeys {
			w.Fatalf("%d keys, wrong ones: %t, %v", len(page.GetKeys()), wrong, err)
		}
		return
	}
}
