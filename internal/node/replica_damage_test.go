package node_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultfs"
)

// badDisks is a cluster of three nodes whose files can become unreadable.
type badDisks struct {
	*replicas

	bad   atomic.Pointer[func(path string) bool]
	count int64
}

func newBadDisks(t *testing.T) *badDisks {
	t.Helper()
	w := &badDisks{replicas: newReplicas(t)}
	w.disk = faultfs.WrapReads(w.disk, func(path string) error {
		if bad := w.bad.Load(); bad != nil && (*bad)(path) {
			return syscall.EIO
		}
		return nil
	})
	w.open("n1", "n2", "n3")
	w.add("n1")
	return w
}

// add increments a counter, which must have all earlier increments.
func (w *badDisks) add(via string) {
	w.Helper()
	counter := handles.NewCounter(w.nodes[via], "hits")
	w.until("the counter is served", func() bool {
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		_, err := counter.Get(ctx)
		return err == nil
	})
	w.count++
	if got, err := counter.Add(w.Context(), 1); got != w.count || err != nil {
		w.Fatalf("the counter is %d, %v; want %d", got, err, w.count)
	}
}

// failReads makes the paths that contain one of the parts unreadable, until the named nodes have noticed, and they or a
// majority have stopped serving.
func (w *badDisks) failReads(parts []string, names ...string) {
	w.Helper()
	w.bad.Store(new(func(path string) bool {
		return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(path, part) })
	}))
	for _, name := range names {
		w.until(name+" notices the damage", func() bool { return w.nodes[name].Replica().KnownDamage() != nil })
	}
	w.until("the damaged replicas stop", func() bool {
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		var compacting sync.WaitGroup
		for _, name := range names { // without an intact replica, only damage in data that is needed stops one
			compacting.Go(func() { _ = w.nodes[name].Replica().Compact(ctx) })
		}
		compacting.Wait()
		stopped := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return w.nodes[name].Replica().Damage() == nil })
		return len(stopped) >= min(len(names), 2)
	})
	w.bad.Store(nil)
}

// TestDamagedReplicaVotesWhileNeeded replaces one disk while another one is damaged.
func TestDamagedReplicaVotesWhileNeeded(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newBadDisks, func(t *testing.T, w *badDisks) {
		old := w.nodes["n1"].Replica().Member()
		w.close("n3")
		w.failReads([]string{"n1/states"}, "n1")
		bubble.Pass(30 * time.Second)
		voter := w.nodes["n1"].Replica()
		for range 5 {
			w.add("n2")
			bubble.Pass(5 * time.Second)
		}
		if w.nodes["n1"].Replica() != voter || voter.Member() != old {
			t.Error("the replica was closed although the other one needs its vote")
		}
		w.readyz(w.nodes["n1"].HTTPAddr(), http.StatusServiceUnavailable, "corrupt")
		if shards := w.nodes["n1"].Metrics().GetOrCreateGauge("quern_lease_shards", nil).Get(); shards != 0 {
			t.Errorf("the damaged node has %v shards", shards)
		}
		if got := w.nodes["n1"].Metrics().GetOrCreateGauge("quern_store_damaged", nil).Get(); got != 1 {
			t.Errorf("quern_store_damaged is %v", got)
		}

		if err := w.disk.RemoveAll("n3"); err != nil {
			t.Fatal(err)
		}
		w.open("n3")
		w.ready("n1")
		w.add("n1")
		if w.nodes["n1"].Replica().Member() == old {
			t.Error("the replica was not rebuilt")
		}
	})
}

func TestReplicasDamagedTogether(t *testing.T) {
	t.Parallel()
	all := []string{"n1", "n2", "n3"}
	for name, c := range map[string]struct{ parts, names []string }{
		"two":             {[]string{"n1/states", "n2/states"}, all[:2]},
		"all for a while": {[]string{"/states"}, all},
		"also their logs": {[]string{"/"}, all},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			w := newBadDisks(t)
			w.failReads(c.parts, c.names...)
			for _, name := range all {
				w.ready(name)
			}
			w.add("n1")
		})
	}
}

func TestReplicaFileIsRepaired(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newBadDisks, func(t *testing.T, w *badDisks) {
		const path = "n2/replica.json"
		founder := fmt.Sprintf("[\n    \"%016x", w.nodes["n1"].Replica().Member())
		for _, garbage := range []string{"\x00", "[\"1"} {
			w.close("n2")
			text := strings.Replace(readFile(t, w.disk, path), founder, garbage, 1)
			f, err := w.disk.Create(path, vfs.WriteCategoryUnspecified)
			if err != nil {
				t.Fatal(err)
			}
			_, err = f.Write([]byte(text))
			if err := errors.Join(err, f.Close()); err != nil {
				t.Fatal(err)
			}
			w.open("n2")
			w.add("n2")
			w.until("the file has its founders again", func() bool { return strings.Contains(readFile(t, w.disk, path), founder) })
		}
	})
}
