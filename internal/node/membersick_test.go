package node_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// TestCannotReloadShards checks that a node steps aside if it cannot raise the epochs of shards that it has
// acquired already, and that it returns once it can.
func TestCannotReloadShards(t *testing.T) {
	t.Parallel()
	inMembers(t, databaseURL, func(w *members) {
		db := newDatabase()
		w.shared = db
		well := w.openInOrder(1)[0]
		link := faultstore.Wrap(db.Store)
		link.KeepOpen()
		w.shared = &database{Store: link}
		sick := w.openInOrder(2)[0]
		w.wantCount(well, 1)

		link.OnRaise(func(faultstore.Raise) ([]storage.Raised, error) { return nil, faultstore.ErrInjected })
		link.OnBatch(func(storage.Batch) (storage.Status, bool) { return storage.Unclear, false })
		for i := range 16 {
			ctx, cancel := context.WithTimeout(w.Context(), 100*time.Millisecond)
			_, _ = handles.NewCounter(well, fmt.Sprint("other", i)).Add(ctx, 1) // makes the shards reload
			cancel()
		}
		w.pass(30 * time.Second)
		w.wantCount(well, 2)
		if err := sick.Ready(); err == nil || !strings.Contains(err.Error(), "cannot raise epochs") {
			w.Errorf("the node's readiness is %v, want the reason why it has stepped aside", err)
		}
		if err := sick.CutOff(); err != nil {
			w.Errorf("a node that can forward calls counts as cut off: %v", err)
		}
		if from, to := well.NoticeSources(), sick.NoticeSources(); from != 0 || to != 1 {
			w.Errorf("the queries of the healthy node wait for %d nodes and those of the sick node for %d, want 0 and 1", from, to)
		}

		link.OnRaise(nil)
		link.OnCommit(nil)
		w.pass(10 * time.Second)
		if err := sick.Ready(); err != nil {
			w.Errorf("the node has not returned: %v", err)
		}
		w.wantCount(sick, 3)
	})
}

// TestProbationYieldsToABadLink cuts the link between two nodes while the third is well, but on probation.
func TestProbationYieldsToABadLink(t *testing.T) {
	t.Parallel()
	inMembers(t, databaseURL, func(w *members) {
		w.shared = newDatabase()
		all := w.openAll("", "", "")
		for _, wellFor := range []time.Duration{10 * time.Second, 25 * time.Second, 5 * time.Second} {
			heal := w.Network.Cut("10.0.0.2", "10.0.0.3", true)
			w.pass(12 * time.Second)
			heal()
			w.pass(wellFor)
		}
		if all[2].Ready() == nil {
			w.Fatal("n3 is not on probation")
		}
		w.Network.Cut("10.0.0.1", "10.0.0.2", true)
		w.pass(15 * time.Second)
		w.wantCount(all[0], 1)
	})
}
