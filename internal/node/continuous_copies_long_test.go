//go:build long

package node_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/testnode"
)

// shareTarget gives the nodes one disk, with the target and the data directories in dir.
func (a *archive) shareTarget(w *members, dir string) {
	for i := range w.disks {
		w.disks[i] = a.disk
	}
	w.kinds = a.kinds
	w.adjust = func(c *node.Config) {
		continuously(c)
		c.DataDir = dir + "/" + c.Node
	}
}

// blamesAClone reports whether a cluster has noticed a second writer of its target.
func (a *archive) blamesAClone(all []*testnode.Process) bool {
	findings, _ := a.report(&single{Node: all[0].Node})
	return strings.Contains(findings, "its clone")
}

// TestClonedCluster runs two copies of a cluster, whose logs have the same terms. They take turns at being ahead.
func TestClonedCluster(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		a := &archive{T: w.T, disk: vfs.NewMem(), kinds: []*grains.Kind{tills()}}
		a.shareTarget(w, "/data")
		first := w.openAll("", "", "")
		w.pass(15 * time.Second)
		for _, n := range first {
			n.Kill()
		}
		w.pass(10 * time.Second)
		_, err := vfs.Clone(a.disk, a.disk, "/data", "/clone")
		a.must(err)
		other := &members{T: w.T, store: w.store, Cluster: testnode.NewCluster("c", time.Millisecond)}
		other.Consul.RestoreWithMembers(w.Consul.Snapshot())
		a.shareTarget(other, "/clone")
		originals, clones := w.openAll("", "", ""), other.openAll("", "", "")
		for i, n := range []*testnode.Process{clones[0], originals[0], originals[0], clones[0], clones[0]} {
			for range 10 {
				a.ring(n, fmt.Sprint(i), 1)
			}
			w.pass(10 * time.Second)
		}
		if !a.blamesAClone(originals) && !a.blamesAClone(clones) {
			a.Error("neither cluster has noticed the other")
		}
		for _, n := range clones {
			n.Kill()
		}
		a.backUp(&single{Node: originals[1].Node})
		a.ring(originals[0], "last", 7)
		w.pass(15 * time.Second)
		status, err := originals[0].Status(a.Context())
		a.must(err)
		for _, n := range status.GetNodes() {
			if text := n.GetBackups().GetLogError(); text != "" {
				a.Errorf("after the backup, %s reports %s", n.GetNode(), text)
			}
		}
		data, _ := a.restore("/backups", time.Time{})
		restored := a.open(data)
		a.wantTill(restored, "last", "7 +7 1x7")
		a.wantTill(restored, "4", "0")
	})
}

// TestRolledBackCluster returns all disks to a snapshot. The cluster then overtakes its log, in the same term.
func TestRolledBackCluster(t *testing.T) {
	t.Parallel()
	for _, lost := range [][]int{nil, {1, 2, 3}} {
		inMembers(t, node.StoreReplicated, func(w *members) {
			a := &archive{T: w.T, disk: vfs.NewMem(), kinds: []*grains.Kind{tills()}}
			run := func(dir, key string, amounts ...int) {
				a.shareTarget(w, dir)
				all := w.openAll("", "", "")
				a.ring(all[0], key, amounts...)
				w.pass(30 * time.Second)
				if a.blamesAClone(all) {
					a.Error("the cluster reports a clone")
				}
				for _, n := range all {
					n.Kill()
				}
				w.pass(10 * time.Second)
			}
			run("/data", "first", 1)
			_, err := vfs.Clone(a.disk, a.disk, "/data", "/snapshot")
			a.must(err)
			run("/data", "lost", lost...)
			run("/snapshot", "later", 1, 1, 1, 1, 1, 1)
			data, _ := a.restore("/backups", time.Time{})
			restored := a.open(data)
			a.wantTill(restored, "lost", "0")
			a.wantTill(restored, "later", "6 +1 +1 +1 +1 +1 +1 6x1")
		})
	}
}
