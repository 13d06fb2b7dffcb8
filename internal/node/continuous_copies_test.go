package node_test

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/segments"
)

// cloneData leaves a store whose counter is 1 in /data, and a copy of it in /clone.
func (a *archive) cloneData() {
	n := a.open("/data", continuously)
	a.add(n)
	a.must(n.Close(a.Context()))
	_, err := vfs.Clone(a.disk, a.disk, "/data", "/clone")
	a.must(err)
}

func (a *archive) spoil(n *single) {
	_, err := handles.NewCounter(n, "k").Set(a.Context(), 666)
	a.must(err)
	a.pass(time.Second)
}

func (a *archive) wantFinding(n *single, want string) {
	a.Helper()
	if findings, _ := a.report(n); !strings.Contains(findings, want) {
		a.Errorf("the findings are %q, want %q", findings, want)
	}
}

func TestCloneBeginsAnotherLog(t *testing.T) {
	inArchive(t, func(a *archive) {
		a.cloneData()
		n := a.open("/data", continuously)
		a.add(n)
		clone := a.open("/clone", continuously)
		a.spoil(clone)
		if b, err := a.dryRun(time.Time{}); err != nil || len(b.History.Warnings) != 1 {
			a.Errorf("while the clone could be a rollback: %+v, %v", b.History, err)
		}
		a.pass(30 * time.Second)
		a.add(n)
		a.wantFinding(n, "its clone")
		_, err := a.dryRun(time.Time{})
		if !errors.Is(err, segments.ErrAmbiguous) {
			a.Fatalf("with two histories: %v", err)
		}
		advice := regexp.MustCompile(`either (\S+) --at (\S+),`).FindStringSubmatch(err.Error())
		at, err := time.Parse(time.RFC3339, advice[2])
		a.must(err)
		a.wantCount(advice[1], at, 3, 1)

		a.must(clone.Close(a.Context()))
		a.backUp(n)
		a.add(n)
		a.wantCount("/backups", time.Time{}, 4, 0)
	})
}

func TestCloneContinuesTheSameLog(t *testing.T) {
	inArchive(t, func(a *archive) {
		began := time.Now()
		a.cloneData()
		n := a.open("/data", continuously)
		// The clone does not see what the original has shipped since its start.
		shipped := a.lastSegment()
		a.must(a.disk.Rename(shipped, "/aside"))
		clone := a.open("/clone", continuously)
		a.must(a.disk.Rename("/aside", shipped))
		a.spoil(clone)
		a.must(clone.Close(a.Context()))
		a.add(n)
		if _, err := a.dryRun(time.Time{}); !errors.Is(err, segments.ErrUnreachable) || !strings.Contains(err.Error(), "contradicts") {
			a.Errorf("with two histories: %v", err)
		}
		if b, err := a.dryRun(began); err != nil || !b.History.Incomplete {
			a.Errorf("before the fork, which can hide purges: %+v, %v", b.History, err)
		}
		a.pass(30 * time.Second)
		a.add(n)
		a.wantFinding(n, "its clone")
		a.wantCount("/backups", time.Time{}, 3, 0)
	})
}

// TestGapIsNoClone loses a node before it has finished the backup that closes a gap.
func TestGapIsNoClone(t *testing.T) {
	inArchive(t, func(a *archive) {
		for _, adjust := range []func(*node.Config){continuously, func(*node.Config) {}, continuously} {
			n := a.open("/data", adjust)
			a.add(n)
			a.must(n.Close(a.Context()))
		}
		newest, err := a.dryRun(time.Time{})
		a.must(errors.Join(err, a.disk.RemoveAll(newest.Path)))
		if _, err := a.dryRun(time.Time{}); !errors.Is(err, segments.ErrUnreachable) || !strings.Contains(err.Error(), "has a gap") {
			a.Errorf("got %v, want a gap", err)
		}
	})
}

func TestRestoreFallsBack(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"FORMAT.snapshot", "BACKUP"} {
		t.Run(file, func(t *testing.T) {
			inArchive(t, func(a *archive) {
				n := a.open("/data", continuously)
				a.add(n)
				between := a.lastSegment()
				newest := a.backUp(n)
				a.add(n)
				a.replaceFile(newest.Path+"/"+file, []byte("damage"))
				a.wantCount("/backups", time.Time{}, 2, 0)
				if b, err := a.dryRun(time.Time{}); err != nil || b.Path == newest.Path || len(b.History.Warnings) != 1 {
					a.Errorf("a dry run uses %s: %+v, %v", b.Path, b.History, err)
				}
				a.replaceFile(between, []byte("damage"))
				if _, err := a.dryRun(time.Time{}); err == nil {
					a.Error("the restore succeeds without the log between the backups")
				}
			})
		})
	}
}

func TestBackupInASubdirectoryRepeatsPurges(t *testing.T) {
	inArchive(t, func(a *archive) {
		a.kinds = []*grains.Kind{tills()}
		n := a.open("/data", continuously, keepOne)
		a.purgeTill(n, "again")
		a.ring(n, "again", 1)
		a.ring(n, "purged", 5)
		_, err := n.Backup(a.Context(), "/backups/before/upgrade")
		a.must(err)
		a.purgeTill(n, "purged")
		a.pass(time.Second)
		data, b := a.restore("/backups/before/upgrade", time.Time{})
		restored := a.open(data)
		a.wantTill(restored, "purged", "0")
		a.wantTill(restored, "again", "1 +1 1x1")
		if b.History == nil || b.History.Incomplete {
			a.Fatalf("the restore reports %+v", b.History)
		}
		for range 3 {
			a.add(n)
		}
		a.backUp(n)
		if _, b := a.restore("/backups/before/upgrade", time.Time{}); !b.History.Incomplete {
			a.Error("the restore does not say that the log has expired")
		}
	})
}

// TestRestoredClusterShowsNoPurgedGrain goes back to a time at which transactions between nodes hold the grains.
func TestRestoredClusterShowsNoPurgedGrain(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		const count = 8
		a, ctx := &archive{T: w.T, disk: vfs.NewMem()}, w.Context()
		for i := range w.disks {
			w.disks[i] = a.disk
		}
		w.kinds = []*grains.Kind{tills()}
		w.adjust = func(c *node.Config) {
			continuously(c)
			c.DataDir = "/" + c.Node
		}
		all := w.openAll("", "", "")
		w.pass(15 * time.Second)
		at := time.Now().Add(50 * time.Millisecond)
		var running sync.WaitGroup
		for i := range count {
			running.Go(func() {
				for time.Now().Before(at) {
					txn := handles.NewTxn(all[0], fmt.Sprint("home", i))
					ringUp.In(txn, fmt.Sprint("home", i), 1)
					ringUp.In(txn, fmt.Sprint(i), 1)
					if err := txn.Commit(ctx); err != nil {
						w.Error(err)
					}
					time.Sleep(time.Millisecond)
				}
			})
		}
		running.Wait()
		w.pass(time.Second)
		for i := range count {
			_, err := all[0].Purge(ctx, &quernv1.MaintenanceServicePurgeRequest{Kind: "Till", Key: fmt.Sprint(i)})
			a.must(err)
		}
		w.pass(2 * time.Second)
		for _, n := range all {
			n.Kill()
		}
		w.pass(10 * time.Second)
		w.deleteKeys()
		_, err := node.RestoreDataIn(ctx, a.disk, "/backups", "/new-n1", node.RestoreOptions{At: at})
		a.must(err)
		w.adjust = func(c *node.Config) { c.DataDir = "/new-" + c.Node }
		for _, n := range w.openAll("", "", "") {
			for i := range count {
				running.Go(func() { a.wantTill(n, fmt.Sprint(i), "0") })
			}
		}
		running.Wait()
	})
}

func keepOne(c *node.Config) { c.BackupKeep = 1 }

func TestLogOfAReplacedStoreGoesWithItsBackups(t *testing.T) {
	inArchive(t, func(a *archive) {
		n := a.open("/data", continuously)
		a.add(n)
		a.must(n.Close(a.Context()))
		old := a.lastSegment()
		data, b := a.restore("/backups", time.Time{})
		n = a.open(data, continuously, keepOne)
		for _, want := range []bool{true, false} {
			a.backUp(n)
			if slices.Contains(a.segments(), old) != want {
				a.Errorf("the old log exists: %t, want %t", !want, want)
			}
			a.must(a.disk.RemoveAll(b.Path))
		}
	})
}

func TestEachNodesOwnLogExpires(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		w.adjust = func(c *node.Config) {
			continuously(c)
			c.BackupEvery, c.BackupKeep = 6*time.Second, 1
		}
		all := w.openAll("", "", "")
		for range 30 {
			_, err := handles.NewCounter(all[0], "k").Add(w.Context(), 1)
			if err != nil {
				w.Fatal(err)
			}
			w.pass(time.Second)
		}
		for i := range all {
			a := archive{T: w.T, disk: vfs.NewMem()}
			_, err := vfs.Clone(w.disks[i+1], a.disk, "/backups/log", "/backups/log")
			if n := len(a.segments()); err != nil || n == 0 || n > 15 {
				w.Errorf("node %d has %d segments, %v", i+1, n, err)
			}
		}
	})
}

// TestPutBackRefusesAVagueTime has shards whose time is ahead, so that only the shipper dates their commits.
func TestPutBackRefusesAVagueTime(t *testing.T) {
	inArchive(t, func(a *archive) {
		cfg := node.Config{DataDir: "/data", Shards: 4, MinFreeBytes: -1, Kinds: []*grains.Kind{tills()}}
		continuously(&cfg)
		n, err := node.OpenIn(a.Context(), cfg, node.Environment{FS: a.disk, Now: func() time.Time { return time.Now().Add(time.Hour) }})
		a.must(err)
		defer n.Close(a.Context())
		a.pass(time.Second)
		at := a.ring(n, "a", 1)
		a.pass(time.Second)
		a.ring(n, "a", 2)
		_, err = n.PutBack(a.Context(), tillsBack(at, "a"))
		a.wantFailure(err, failure.ConditionFailed, "a clock was ahead")
		a.wantPutBack(n, tillsBack(at.Truncate(time.Second).Add(time.Second), "a"), "a: back")
		a.wantTill(n, "a", "1 +1 1x1")
	})
}
