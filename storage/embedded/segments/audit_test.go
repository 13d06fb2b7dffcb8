package segments

import (
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// TestAuditsCoverALongLog checks that each audit lists once, and once for rivals, and that a later one finds what is beyond the first.
func TestAuditsCoverALongLog(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		n := w.start(true)
		const busy = (auditSegments + 60) * time.Second
		n.lists.Store(0)
		w.work(busy)
		if lists, most := n.lists.Load(), 2*int64(busy/auditEvery); lists > most {
			t.Errorf("%d listings, want at most %d", lists, most)
		}
		w.remove(w.segments()[auditSegments+10])
		w.work(2*auditEvery + time.Second)
		keys := w.work(time.Second)
		got, _, err := w.follow(w.backup(-1), time.Time{})
		if backups, gaps := w.counts(); backups != 2 || gaps != 1 || err != nil || len(got) < len(keys) {
			t.Errorf("%d backups, %d gaps, and then %d commits, %v", backups, gaps, len(got), err)
		}
	})
}

func TestUnsortedListingIsNoGap(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		w.start(true, func(n *node) { n.unsorted = true })
		keys := w.work((auditSegments/2 + 60) * time.Second) // the place lists each key twice
		w.expect(w.backup(-1), keys)
		if _, gaps := w.counts(); gaps != 0 {
			t.Errorf("%d gaps", gaps)
		}
	})
}

func TestReplicasRepairAnEmptiedPlace(t *testing.T) {
	for name, pass := range map[string]func(w *world){
		"busy": func(w *world) { w.work(2 * auditEvery) },
		"idle": func(w *world) { w.rest(baseEvery + time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, newWorld, func(t *testing.T, w *world) {
				nodes := []*node{w.start(false), w.start(false), w.start(false)}
				w.work(time.Minute)
				w.rest(time.Minute)
				w.remove(w.segments()...)
				w.mu.Lock()
				w.backups = nil
				w.mu.Unlock()
				pass(w)
				w.work(2 * auditEvery)
				_, reached, err := w.follow(w.backup(-1), time.Time{})
				if _, gaps := w.counts(); gaps == 0 || err != nil || time.Since(reached.Time) > 2*time.Second {
					t.Errorf("%d gaps, and the log leads to %v, %v", gaps, reached.Time, err)
				}
				for i, n := range nodes {
					if n.lag() > 3*lookEvery {
						t.Errorf("node %d has the lag %v", i, n.lag())
					}
				}
			})
		})
	}
}

// TestLagCountsFromTheFirstUnshippedCommit starts a node that can read its place, but gets no upload confirmed.
func TestLagCountsFromTheFirstUnshippedCommit(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		w.start(true).stop()
		w.commit("unshipped")
		w.rest(time.Hour)
		n := w.start(true, func(n *node) { n.unclear.Store(true) })
		if n.lag() != time.Hour {
			t.Errorf("the lag is %v, want 1h", n.lag())
		}
	})
}
