package node_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/memory"
	"github.com/quern-io/quern/storage/postgres"
)

// databaseURL configures a node for PostgreSQL. The node never connects to it.
const databaseURL = "postgres://quern@database.invalid/quern"

// A database stands in for one copy of a PostgreSQL store.
type database struct {
	faultstore.Witness

	source postgres.Source
}

func newDatabase() *database {
	store := faultstore.WrapAs(memory.NewIn([16]byte{1}, 4), true)
	store.KeepOpen()
	return &database{Store: store}
}

// restoredDatabase returns a copy that was restored just now. The origin of a loaded dump is 0.
func restoredDatabase(origin int) *database {
	d := newDatabase()
	d.source = postgres.Source(fmt.Sprintf("%x-TEXT-%d", origin, time.Now().UnixMilli()))
	return d
}

func (d *database) Source() postgres.Source { return d.source }

// wantCount increments counters in all shards through p, and checks their new value. The value 0
// means that all calls must fail.
func (w *members) wantCount(p *testnode.Process, want int64) {
	w.Helper()
	for i := range 16 {
		ctx, cancel := context.WithTimeout(w.Context(), 200*time.Millisecond)
		got, err := handles.NewCounter(p, fmt.Sprint("key", i)).Add(ctx, 1)
		cancel()
		if got != want {
			w.Fatalf("key%d is %d, want %d: %v", i, got, want, err)
		}
	}
}

// openInOrder starts nodes one second apart, and waits until they serve.
func (w *members) openInOrder(numbers ...int) []*testnode.Process {
	w.Helper()
	all, errs := make([]*testnode.Process, len(numbers)), make([]error, len(numbers))
	var opening sync.WaitGroup
	for i, number := range numbers {
		opening.Go(func() { all[i], errs[i] = w.open(number, "") })
		w.pass(time.Second)
	}
	opening.Wait()
	if err := errors.Join(errs...); err != nil {
		w.Fatal(err)
	}
	w.pass(15 * time.Second)
	return all
}

func (w *members) deleteKeys() {
	w.Consul.DeleteKeys("c")
	w.pass(5 * time.Second)
}

// absences are the states in which a forgotten node can be during a restore.
var absences = map[string]func(*testnode.Process) (end func()){
	"running": func(*testnode.Process) func() { return func() {} },
	"cut off": func(p *testnode.Process) func() {
		p.Consul.Cut()
		return p.Consul.Heal
	},
	"paused": func(p *testnode.Process) func() {
		p.Consul.Stall()
		resume := p.Host.Pause()
		return func() {
			resume()
			p.Consul.Resume()
		}
	},
}

func TestForgottenNodeOnPostgres(t *testing.T) {
	t.Parallel()
	for name, absence := range absences {
		for origin, from := range []string{"dump", "backup"} {
			t.Run(from+"/"+name, func(t *testing.T) {
				inMembers(t, databaseURL, func(w *members) {
					w.shared = newDatabase()
					old := w.openInOrder(1, 2)
					w.wantCount(old[0], 1)
					old[1].Kill()
					end := absence(old[0])
					w.shared = restoredDatabase(origin)
					if from == "backup" {
						w.deleteKeys()
					}
					restored := w.openInOrder(2)[0]
					end()
					w.pass(15 * time.Second)
					w.wantCount(old[0], 0)
					w.wantCount(restored, 1)

					restored.Kill()
					w.deleteKeys()
					w.wantCount(old[0], 0)
					w.wantCount(w.openInOrder(2)[0], 2)
				})
			})
		}
	}
}

func TestForgottenReplicas(t *testing.T) {
	t.Parallel()
	for name, absence := range absences {
		for _, forgotten := range []int{1, 2} {
			t.Run(fmt.Sprint(forgotten, " ", name), func(t *testing.T) {
				inMembers(t, node.StoreReplicated, func(w *members) {
					old := w.openInOrder(1, 2, 3)
					w.wantCount(old[0], 1)
					if _, err := old[2].Backup(w.Context(), "/backups"); err != nil {
						w.Fatal(err)
					}
					w.wantCount(old[0], 2)
					var ends []func()
					for _, p := range old[:forgotten] {
						ends = append(ends, absence(p))
					}
					for _, p := range old[forgotten:] {
						p.Kill()
					}
					w.pass(10 * time.Second)
					w.deleteKeys()
					if _, err := vfs.Clone(w.disks[3], w.disks[4], "/backups", "/backups"); err != nil {
						w.Fatal(err)
					}
					if _, err := node.RestoreDataIn(w.Context(), w.disks[4], "/backups", "data", node.RestoreOptions{}); err != nil {
						w.Fatal(err)
					}
					w.disks[3] = vfs.NewMem()
					restored := w.openInOrder(4, 3, 5)[0]
					for _, end := range ends {
						end()
					}
					w.pass(15 * time.Second)
					w.wantCount(old[0], 0)
					w.wantCount(restored, 2)
					if replicas := restored.Replica().Members(); len(replicas) != 3 {
						w.Errorf("the restored store has the replicas %+v", replicas)
					}
				})
			})
		}
	}
}

// TestCopiesDoNotMix checks that a forgotten node that cannot learn of the restore from Consul sends
// neither calls nor messages to the restored store.
func TestCopiesDoNotMix(t *testing.T) {
	t.Parallel()
	pay := grains.Write[string, int]("Purse", "Pay")
	purses := grains.New("Purse", grains.OnWrite(pay, func(s *struct{ Turns int }, t *grains.Turn, to string) (int, error) {
		if to != "" {
			pay.Send(t, to, "")
		}
		s.Turns++
		return s.Turns, nil
	}))
	inMembers(t, databaseURL, func(w *members) {
		w.kinds, w.shared = []*grains.Kind{purses}, newDatabase()
		old := w.openInOrder(1, 2)
		old[0].Consul.Cut()
		old[1].Kill()
		w.deleteKeys()
		w.shared = restoredDatabase(1)
		restored := w.openInOrder(2)[0]
		for i := range 16 {
			ctx, cancel := context.WithTimeout(w.Context(), time.Second)
			_, _ = pay.Call(ctx, old[0], fmt.Sprint("from", i), fmt.Sprint("to", i)) // only its own shards reply
			cancel()
		}
		w.pass(10 * time.Second)
		for i := range 16 {
			for _, key := range []string{fmt.Sprint("from", i), fmt.Sprint("to", i)} {
				if turns, err := pay.Call(w.Context(), restored, key, ""); turns != 1 {
					w.Errorf("%s has had %d turns, want 1: %v", key, turns, err)
				}
			}
		}
	})
}

// TestCopyForTesting checks that a restored store gets a cluster only if the keys were just deleted.
func TestCopyForTesting(t *testing.T) {
	t.Parallel()
	inMembers(t, databaseURL, func(w *members) {
		w.shared = newDatabase()
		original := w.openInOrder(1)[0]
		w.shared = restoredDatabase(1)
		if _, err := w.open(2, ""); !errors.Is(err, cluster.ErrRecord) || !strings.Contains(err.Error(), "delete the cluster's keys") {
			w.Fatalf("the start on the copy returned %v", err)
		}
		w.wantCount(original, 1)
	})
}

// TestRestoredClusterKeepsItsRecord checks that the original store does not come back when Consul
// loses data.
func TestRestoredClusterKeepsItsRecord(t *testing.T) {
	t.Parallel()
	inMembers(t, databaseURL, func(w *members) {
		original := newDatabase()
		w.shared = original
		w.openInOrder(1)[0].Kill()
		snapshot := w.Consul.Snapshot()
		w.deleteKeys()
		w.shared = restoredDatabase(1)
		restored := w.openInOrder(2)[0]
		w.shared = original
		for i, lose := range []func(){w.Consul.Empty, func() { w.Consul.Restore(snapshot) }} {
			lose()
			w.pass(30 * time.Second)
			if _, err := w.open(1, ""); !errors.Is(err, cluster.ErrRecord) {
				w.Fatalf("the start on the original returned %v", err)
			}
			w.wantCount(restored, int64(i+1))
		}
	})
}

// TestClonesOfARestoredDirectory checks that two copies of one restored directory do not both become
// the first replica.
func TestClonesOfARestoredDirectory(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		old := w.openInOrder(1, 2, 3)
		if _, err := old[0].Backup(w.Context(), "/backups"); err != nil {
			w.Fatal(err)
		}
		for _, p := range old {
			p.Kill()
		}
		w.pass(10 * time.Second)
		w.deleteKeys()
		if _, err := vfs.Clone(w.disks[1], w.disks[4], "/backups", "/backups"); err != nil {
			w.Fatal(err)
		}
		if _, err := node.RestoreDataIn(w.Context(), w.disks[4], "/backups", "data", node.RestoreOptions{}); err != nil {
			w.Fatal(err)
		}
		if _, err := vfs.Clone(w.disks[4], w.disks[5], "data", "data"); err != nil {
			w.Fatal(err)
		}
		w.disks[2], w.disks[3] = vfs.NewMem(), vfs.NewMem()
		restored := w.openInOrder(4, 2, 3)[0]
		w.wantCount(restored, 1)
		if _, err := w.open(5, ""); !errors.Is(err, controller.ErrTwoStores) {
			w.Fatalf("the start on the clone returned %v", err)
		}
		w.wantCount(restored, 2)
	})
}

func TestCallersLearnOfARestore(t *testing.T) {
	t.Parallel()
	inMembers(t, databaseURL, func(w *members) {
		storeCopy := func(p *testnode.Process) string {
			page, err := p.ExportKeys(w.Context(), new(quernv1.TransferServiceExportRequest))
			if err != nil {
				w.Fatal(err)
			}
			return page.GetStoreCopy()
		}
		w.shared = newDatabase()
		old := w.openInOrder(1)[0]
		before := storeCopy(old)
		w.shared = restoredDatabase(0)
		if after := storeCopy(w.openInOrder(2)[0]); !wire.OtherCopy(before, after) {
			w.Errorf("the exports name the copies %q and %q", before, after)
		}
		_, err := handles.NewCounter(old, "key").Add(w.Context(), 1)
		if !errors.Is(err, failure.Stopping) || !strings.Contains(err.Error(), "restored from a backup") {
			w.Errorf("a call to the forgotten node returned %v", err)
		}
	})
}

// TestClientsLeaveAForgottenNode checks that a client that is connected to a forgotten node goes on
// with its other address.
func TestClientsLeaveAForgottenNode(t *testing.T) {
	t.Parallel()
	inMembers(t, databaseURL, func(w *members) {
		w.shared = newDatabase()
		old := w.openInOrder(1, 2)
		addrs := old[0].GRPCAddr() + "," + old[1].GRPCAddr()
		if err := old[1].Close(w.Context()); err != nil {
			w.Fatal(err)
		}
		c, err := client.DialWith(w.Context(), addrs, client.Options{Dial: w.Network.Host("10.0.0.9").Dial})
		if err != nil {
			w.Fatal(err)
		}
		defer c.Close()

		w.shared = restoredDatabase(0)
		w.wantCount(w.openInOrder(2)[0], 1)
		if got, err := c.Counter("key0").Add(w.Context(), 1); got != 2 || err != nil {
			w.Errorf("the client got %d, %v; want 2 from the restored store", got, err)
		}
	})
}
