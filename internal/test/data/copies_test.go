package data_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// snapshot copies the store of a rig with one shard, as the snapshot of a disk does.
// The returned function stops the node, and brings the copy back.
func (r *rig) snapshot() (bringBack func()) {
	r.t.Helper()
	ctx := r.t.Context()
	rows, err := r.Store.Raise(ctx, []storage.Raise{{}}) // is refused, and reports the epoch
	if err != nil {
		r.t.Fatal(err)
	}
	batch := storage.Batch{Epoch: rows[0].Epoch, Time: rows[0].Time}
	for table := range byte(255) {
		batch.Records = append(batch.Records, r.records(table)...)
	}
	copied := memory.NewIn(r.Store.Info().ClusterID, 1)
	if _, err := copied.Raise(ctx, []storage.Raise{{Epoch: batch.Epoch}}); err != nil {
		r.t.Fatal(err)
	}
	if v := copied.Commit(ctx, []storage.Batch{batch})[0]; v.Status != storage.Done {
		r.t.Fatal(v.Err)
	}
	return func() {
		r.Stop()
		r.Store = faultstore.WrapAs(copied, true)
		r.Store.KeepOpen()
		r.Env.Store = r.Store
	}
}

func TestSnapshotEndsLaterCursors(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		// stopped is true if the node restarts at the snapshot. Without a pause, both copies use the same epoch.
		stopped bool
		pause   time.Duration
		writes  int
	}{
		{"same epoch", true, 0, 5},
		{"same epoch without writes", true, 0, 0},
		{"later epoch", true, time.Hour, 5},
		{"later epoch without writes", true, time.Hour, 0},
		{"running node", false, time.Hour, 5},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
				r.Deploy(orders().TrackChanges())
				r.set("kept", order{Cents: 1})
				before := wantChanges(t, r, "", "kept")
				bringBack := r.snapshot()
				if tt.stopped {
					r.Deploy(orders().TrackChanges())
				}
				r.set("lost", order{Cents: 1})
				after := wantChanges(t, r, before, "lost")

				bringBack()
				bubble.Pass(tt.pause)
				r.Deploy(orders().TrackChanges())
				want := ""
				for i := range tt.writes {
					r.set("new", order{Cents: int64(i + 1)})
					want = "new"
				}
				for range 2 {
					_, err := r.changes(after, 0)
					wantError(t, err, failure.CursorAhead, "snapshot")
					wantChanges(t, r, before, want)
					r.Deploy(orders().TrackChanges())
				}
			})
		})
	}
}

// TestCursorsOutliveRestarts keeps a cursor at a change that has expired, and another in the middle of old grains.
func TestCursorsOutliveRestarts(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		restartAfter := func(d time.Duration) {
			r.Stop()
			bubble.Pass(d)
			r.Deploy(orders().TrackChanges())
			bubble.Pass(time.Minute)
		}
		for i := range 3 {
			restartAfter(0)
			r.set(fmt.Sprint(i), order{Cents: 1})
		}
		r.remove("2")
		cursor := wantChanges(t, r, "", "0 1 -2")
		for range 5 {
			restartAfter(5 * day)
			cursor = wantChanges(t, r, cursor, "")
		}
		first, err := r.changes("", 1)
		if err != nil {
			t.Fatal(err)
		}
		wantChanges(t, r, first.GetCursor(), "1")
		if n := len(r.records('j')); n > 3 {
			t.Errorf("%d records describe the changes; want the marker, one old span and the open span", n)
		}
	})
}

// TestCursorOutlivesTheLastDeletion lets the highest change expire while the node runs.
func TestCursorOutlivesTheLastDeletion(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, orders().TrackChanges())
	if _, err := set.Call(t.Context(), w, "a", order{Cents: 1}); err != nil {
		t.Fatal(err)
	}
	if _, err := remove.Call(t.Context(), w, "a", struct{}{}); err != nil {
		t.Fatal(err)
	}
	cursor := wantChanges(t, w, "", "-a")
	for range 2 {
		w.Advance(5 * 24 * time.Hour)
		cursor = wantChanges(t, w, cursor, "")
	}
	wantChanges(t, w, "", "")
	w.Crash()
	w.Settle()
	wantChanges(t, w, cursor, "")
}
