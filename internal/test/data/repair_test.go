package data_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// rollback stands for a release without indexes, which stores states but leaves the markers alone.
type rollback struct {
	*rig

	unlisted []storage.Record // the grain "unlisted", as that release stores it
	visits   atomic.Int64     // counts the calls of the index function
}

// beforeRollback deploys an indexed and tracked kind, and creates the grain "a".
func beforeRollback(r *rig) *rollback {
	r.t.Helper()
	r.Deploy(orders())
	r.set("unlisted", order{City: "Oslo"})
	b := &rollback{rig: r, unlisted: r.records('s')}
	r.remove("unlisted")
	b.restart()
	r.set("a", order{City: "Oslo"})
	return b
}

// restart starts the node again, lets its passes end, and returns the number of grains that they have visited.
// It does not count the sample, which has the one grain "a" if the index is complete.
func (b *rollback) restart() (visits int64) {
	b.t.Helper()
	b.visits.Store(0)
	b.Deploy(orders(grains.OnIndex(byCity, func(o *order) []string {
		b.visits.Add(1)
		return []string{o.City}
	})).TrackChanges())
	bubble.Pass(time.Second)
	return b.visits.Load() - 1
}

// write stops the node, and stores the unlisted grain under a new epoch.
func (b *rollback) write() {
	b.t.Helper()
	b.Stop()
	const epoch = 1 << 31
	if _, err := b.Store.Raise(b.t.Context(), []storage.Raise{{Epoch: epoch}}); err != nil {
		b.t.Fatal(err)
	}
	if v := b.Store.Commit(b.t.Context(), []storage.Batch{{Epoch: epoch, Records: b.unlisted}}); v[0].Status != storage.Done {
		b.t.Fatal(v[0].Err)
	}
}

func (b *rollback) wantRepaired() {
	b.t.Helper()
	b.wantIn("Oslo", "a unlisted")
	if page, err := b.changes("", 0); err != nil || len(page.GetChanges()) != 2 {
		b.t.Errorf("got the changes %v, %v", page.GetChanges(), err)
	}
}

func TestIndexesAreRepairedAfterARollback(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(_ *testing.T, r *rig) {
		b := beforeRollback(r)
		b.write()
		b.restart()
		b.wantRepaired()
	})
}

// TestOwnEpochsStartNoRepair raises the epoch by restarts and by an import.
func TestOwnEpochsStartNoRepair(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		b := beforeRollback(r)
		if n := b.restart() + b.restart(); n != 0 {
			t.Errorf("two restarts have visited %d grains", n)
		}

		exported, err := r.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Order"})
		if err != nil {
			t.Fatal(err)
		}
		r.remove("a")
		if err := r.PauseGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		ahead := uint64(time.Now().Add(time.Hour).Unix())
		in := &quernv1.TransferServiceImportRequest{Key: "a", Kind: "Order", Keys: exported.GetKeys(), Epoch: ahead}
		if err := r.Invoke(t.Context(), &handles.Operation{Method: invoke.ImportKeys, Key: "a", Request: in, Reply: new(quernv1.TransferServiceImportResponse)}); err != nil {
			t.Fatal(err)
		}
		if err := r.ResumeGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		if n := b.restart(); n != 0 {
			t.Errorf("a restart after an import has visited %d grains", n)
		}
		r.wantIn("Oslo", "a")
	})
}

// TestUnknownEpochFailsTheStart checks that a node which cannot read an epoch does not serve the shard,
// because its markers would then hide the rollback from later starts.
func TestUnknownEpochFailsTheStart(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		b := beforeRollback(r)
		b.write()
		errServer := errors.New("the shard's server is down")
		r.Store.OnRaise(func(c faultstore.Raise) ([]storage.Raised, error) {
			if c.Requests[0].Epoch == 0 {
				return []storage.Raised{{Unknown: true, Err: errServer}}, nil
			}
			return c.Do()
		})
		if err := r.TryDeploy(orders(cities).TrackChanges()); !errors.Is(err, errServer) {
			t.Errorf("the start returned %v", err)
		}
		r.Store.OnRaise(nil)
		b.restart()
		b.wantRepaired()
	})
}

// TestMigrationRepairsTheIndexes stores the unlisted grain without a new epoch, so that no node notices it.
// A cluster is in that position if the earlier release has run between two of its own runs, or if a transaction
// under 0.5.0 has created the grain during the first pass. A follower that has caught up must then get the grain too.
func TestMigrationRepairsTheIndexes(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		b := beforeRollback(r)
		r.wantIn("Oslo", "a") // takes the sample, which would have shown the grain
		r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			c.Batches[0].Records = append(c.Batches[0].Records, b.unlisted...)
			b.unlisted = nil
			return c.Do()
		})
		r.set("a", order{City: "Oslo", Cents: 1})
		r.wantIn("Oslo", "a")
		cursor := wantChanges(t, r, "", "a")
		if _, err := r.Migrate(t.Context(), &quernv1.MaintenanceServiceMigrateRequest{Kind: "Order"}); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(time.Second)
		b.wantRepaired()
		wantChanges(t, r, cursor, "unlisted")
	})
}

func TestChangeThatTheSampleMissesIsCorrected(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(2), func(_ *testing.T, r *rig) {
		r.Deploy(orders(cities))
		for i := range 2400 { // the sample and a page both have 512 grains of a shard
			r.set(fmt.Sprintf("%04d", i), order{City: "Rome"})
		}
		r.set("1200", order{City: "Christiania"})
		r.Deploy(orders(grains.OnIndex(byCity, func(o *order) []string {
			return []string{strings.Replace(o.City, "Christiania", "Oslo", 1)}
		})))
		bubble.Pass(time.Second)
		r.wantIn("Oslo", "1200")
		r.wantIn("Christiania", "")
	})
}

// The first function stores the same entries as release 0.6.0 does for the second.
func TestEqualValuesOfAnEarlierReleaseAreFound(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
		r.Deploy(orders(grains.OnIndex(byRank, func(*order) []rank { return []rank{{"Oslo", 500}} })))
		r.set("a", invoiceIn("Oslo", "500 500"))
		r.Deploy(orders(invoiceLines))
		bubble.Pass(time.Second)
		sum, err := byRank.Sum(t.Context(), r, "Cents")
		wantEqualValues(t, sum, err)
	})
}

func TestPausedStartDelaysTheCheckOfIndexes(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders(cities))
		r.set("a", order{City: "Oslo"})
		r.wantIn("Oslo", "a")
		var calls atomic.Int64
		r.Config.Paused = true
		r.Deploy(orders(grains.OnIndex(byCity, func(o *order) []string {
			calls.Add(1)
			return []string{o.City}
		})))
		bubble.Pass(5 * time.Second)
		paused := calls.Load()
		if err := r.ResumeGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(5 * time.Second)
		if paused != 1 || calls.Load() != 2 {
			t.Errorf("%d calls during the pause and %d in all, want only the sample and then the check", paused, calls.Load())
		}
	})
}
