package segments

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// TestShipsEverySecond checks the promise of the lag, and that an idle store costs no request.
func TestShipsEverySecond(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		n := w.start(true)
		keys := w.work(10 * time.Second)
		w.expect(w.backup(0), keys)
		if puts, kept := n.puts.Load(), n.kept.Load(); puts != 11 || kept != 40 || n.lag() > time.Second {
			t.Errorf("%d uploads, the log is kept after %d, the lag is %v; want 11, 40 and at most 1 s", puts, kept, n.lag())
		}
		before := n.puts.Load() + n.lists.Load()
		w.rest(5 * time.Minute)
		if more := n.puts.Load() + n.lists.Load() - before; more != 0 || n.lag() > time.Second {
			t.Errorf("an idle store made %d requests, and has the lag %v", more, n.lag())
		}
	})
}

func TestRestartContinuesTheChain(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		n := w.start(true)
		keys := w.work(3 * time.Second)
		n.stop()
		keys = append(keys, w.work(3*time.Second)...)
		n.backUp() // this backup is ahead of the log
		n = w.start(true)
		keys = append(keys, w.work(3*time.Second)...)
		n.stop()
		w.commit("last")
		if err := n.shipper.Finish(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.expect(w.backup(0), append(keys, "last"))
		if backups, gaps := w.counts(); backups != 2 || gaps != 0 {
			t.Errorf("%d backups and %d gaps, want 2 and 0", backups, gaps)
		}
	})
}

func TestLargeBacklogTakesSeveralSegments(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		w.start(true)
		keys := []string{strings.Repeat("a", fullBytes), "b", "c"}
		for _, key := range keys {
			w.commit(key)
		}
		w.rest(time.Second)
		got, _, err := w.follow(w.backup(0), time.Time{})
		if all := w.segments(); err != nil || len(all) != 3 || !slices.Equal(got, keys) {
			t.Errorf("%d segments with %d commits, %v; want 3 with 3", len(all), len(got), err)
		}
	})
}

func TestOutage(t *testing.T) {
	for name, lost := range map[string]bool{"the store keeps its log": false, "the store drops its log": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, newWorld, func(t *testing.T, w *world) {
				n := w.start(true)
				early := w.work(2 * time.Second)
				n.down.Store(true)
				during := w.work(2 * time.Second)
				w.rest(time.Hour)
				if lag, err := n.shipper.Status(); lag < time.Hour || !errors.Is(err, errDown) || n.kept.Load() != 8 {
					t.Errorf("the lag is %v, %v, and the log is kept after %d", lag, err, n.kept.Load())
				}
				if lost {
					n.dropped.Store(10)
					w.rest(time.Minute)
				}
				n.down.Store(false)
				w.rest(2 * lookEvery)
				late := w.work(2 * time.Second)
				if lag, err := n.shipper.Status(); lag > time.Second || err != nil {
					t.Errorf("after the outage, the lag is %v, %v", lag, err)
				}
				backups, gaps := w.counts()
				if !lost {
					w.expect(w.backup(-1), slices.Concat(early, during, late))
					return
				}
				w.expect(w.backup(-1), late)
				got, _, err := w.follow(w.backup(0), time.Time{})
				if backups != 2 || gaps != 1 || !errors.Is(err, ErrUnreachable) || !slices.Equal(got, early) {
					t.Errorf("%d backups, %d gaps, and the first backup leads through %v, %v", backups, gaps, got, err)
				}
			})
		})
	}
}

func TestUnclearUploadsOverlap(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		n := w.start(true)
		n.unclear.Store(true)
		keys := w.work(3 * time.Second)
		n.unclear.Store(false)
		keys = append(keys, w.work(2*time.Second)...)
		w.expect(w.backup(0), keys)
		rest, err := w.list().Survey(t.Context(), w.backup(0), testMarks, nil)
		if err != nil || rest != (Rest{Commits: 10}) {
			t.Errorf("the survey has found %+v, %v; want 10 commits", rest, err)
		}
	})
}

// TestRolledBackDisk starts a node on an old copy of its disk, whose log then differs from the shipped one.
func TestRolledBackDisk(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		n := w.start(true)
		first := w.work(3 * time.Second)
		n.stop()
		w.log, w.history = w.log[:2], "b"
		w.start(true)
		second := w.work(5 * time.Second)
		w.expect(w.backup(-1), second)
		got, _, err := w.follow(w.backup(0), time.Time{})
		if !errors.Is(err, ErrUnreachable) || !slices.Equal(got, first) {
			t.Errorf("the first backup leads through %v, %v; want only the first history", got, err)
		}
	})
}

// TestStartRepairsTheLog checks that a node takes a backup if it finds that the log no longer leads to the present.
func TestStartRepairsTheLog(t *testing.T) {
	for name, harm := range map[string]func(w *world, all []Segment){
		"a hole":        func(w *world, all []Segment) { w.remove(all[2]) },
		"a damaged tip": func(w *world, all []Segment) { w.change(all[4], func(b []byte) []byte { return b[:20] }) },
		"no log":        func(w *world, all []Segment) { w.remove(all...) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, newWorld, func(_ *testing.T, w *world) {
				n := w.start(true)
				w.work(4 * time.Second)
				n.stop()
				harm(w, w.segments())
				w.start(true)
				keys := w.work(2 * time.Second)
				w.expect(w.backup(-1), keys)
			})
		})
	}
}

// uploaders returns the nodes that upload during some more work, and the keys of that work.
func uploaders(w *world, nodes []*node) (active []*node, keys []string) {
	for _, n := range nodes {
		n.puts.Store(0)
	}
	keys = w.work(10 * time.Second)
	for _, n := range nodes {
		if n.puts.Load() > 0 {
			active = append(active, n)
		}
	}
	return active, keys
}

// TestReplicasShareTheJob takes away whichever node ships, in different ways.
func TestReplicasShareTheJob(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		nodes := []*node{w.start(false), w.start(false), w.start(false)}
		w.rest(time.Minute)
		from := w.backup(-1)
		var keys []string
		settle := func() *node {
			t.Helper()
			keys = append(keys, w.work(40*time.Second)...)
			active, more := uploaders(w, nodes)
			keys = append(keys, more...)
			if len(active) != 1 || active[0].lag() > time.Second {
				t.Fatalf("%d nodes upload, want one that keeps up", len(active))
			}
			return active[0]
		}
		first := settle()
		first.down.Store(true) // it stays active, and so competes with its successor later
		if settle() == first {
			t.Error("the node that cannot reach the place still has the job")
		}
		first.down.Store(false)
		settle().stop()
		settle()
		w.rest(time.Second)
		w.expect(from, keys)
		if _, gaps := w.counts(); gaps != 0 {
			t.Errorf("%d gaps", gaps)
		}
	})
}

// TestNewReplicaLeavesTheChain checks that a replica with a short log begins a chain only if it must.
func TestNewReplicaLeavesTheChain(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		old := w.start(false)
		w.rest(time.Minute)
		old.stop()
		keys := w.work(5 * time.Second)
		short := func(n *node) { n.dropped.Store(uint64(len(w.log))) }
		young := w.start(false, short)
		old = w.start(false)
		keys = append(keys, w.work(time.Minute)...)
		w.rest(time.Second)
		w.expect(w.backup(0), keys)

		old.stop()
		young.stop()
		w.work(5 * time.Second)
		w.start(false, short)
		w.rest(time.Minute)
		keys = w.work(2 * time.Second)
		w.expect(w.backup(-1), keys)
		if backups, gaps := w.counts(); backups != 2 || gaps != 1 {
			t.Errorf("%d backups and %d gaps, want 2 and 1", backups, gaps)
		}
	})
}

func TestReplicasBeginOneChain(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		for range 3 {
			w.start(false, func(n *node) { n.uploading, n.unsorted = 3*time.Second, true })
		}
		w.work(time.Minute)
		w.rest(time.Minute)
		all := w.segments()
		if _, gaps := w.counts(); gaps != 0 || all[0].Chain != all[len(all)-1].Chain {
			t.Errorf("%d gaps, and the chains %s to %s", gaps, all[0].Chain, all[len(all)-1].Chain)
		}
		if err := w.list().CheckWriters(t.Context(), all[0].Chain, End().Position); err != nil {
			t.Error(err)
		}
	})
}
