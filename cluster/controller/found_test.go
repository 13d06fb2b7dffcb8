package controller_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/cluster/controller"
)

// candidates runs nodes that bootstrap a store on one FakeConsul.
type candidates struct {
	*testing.T

	consul *clustertest.FakeConsul
	all    sync.WaitGroup
	mu     sync.Mutex
	log    strings.Builder
	found  map[string]cluster.Record
	errs   map[string]error

	objections map[string]error // by node, to the creation of an empty store; set before any node stands
}

func (w *candidates) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.log.Write(line)
}

// stand starts a node that calls Found. It returns the node's connection, so that the test
// can cut it.
func (w *candidates) stand(ctx context.Context, c cluster.Candidate) *clustertest.Client {
	client := w.consul.Connect("c", 0)
	want := cluster.Record{Store: "replicated", Format: 1, Protocol: 1}
	w.all.Go(func() {
		r, err := controller.Found(ctx, client, want, c, 0, slog.New(slog.NewTextHandler(w, nil)), func() error { return w.objections[c.Node] }, func(string) {})
		w.mu.Lock()
		defer w.mu.Unlock()
		w.found[c.Node], w.errs[c.Node] = r, err
	})
	return client
}

// This method returns what was logged since it was last called.
func (w *candidates) said() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	defer w.log.Reset()
	return w.log.String()
}

// ended returns the number of nodes whose call to Found has returned, with or without an
// error.
func (w *candidates) ended() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.found)
}

func found(t *testing.T, f func(w *candidates)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &candidates{T: t, consul: clustertest.New(), found: map[string]cluster.Record{}, errs: map[string]error{}}
		w.consul.Latency = time.Millisecond
		f(w)
		w.all.Wait()
	})
}

// TestFound checks that three nodes bootstrap a store despite faults during the bootstrap, and
// that a fourth node then joins the same store.
func TestFound(t *testing.T) {
	t.Parallel()
	found(t, func(w *candidates) {
		w.consul.Stop()
		w.stand(w.Context(), cluster.Candidate{Node: "n1", ID: 1})
		pass(time.Minute)
		if log := w.said(); strings.Count(log, "waiting for Consul") != 1 {
			w.Errorf("without Consul: %s", log)
		}
		w.consul.Start()
		gone, cancel := context.WithCancel(w.Context())
		dead := w.stand(gone, cluster.Candidate{Node: "n0", ID: 5})
		pass(time.Minute) // candidates stay registered for as long as they run
		if log := w.said(); !strings.Contains(log, "2 of 3 nodes have started: n0, n1") {
			w.Errorf("two wait: %s", log)
		}
		dead.Cut()
		cancel()
		pass(time.Minute)
		if log := w.said(); !strings.Contains(log, "1 of 3 nodes have started: n1") {
			w.Errorf("one has gone: %s", log)
		}
		w.stand(w.Context(), cluster.Candidate{Node: "n3", ID: 3})
		pass(time.Second)
		if w.ended() != 1 {
			w.Error("two have begun")
		}
		w.stand(w.Context(), cluster.Candidate{Node: "n2", ID: 1 << 63})
		w.all.Wait()
		w.stand(w.Context(), cluster.Candidate{Node: "a", ID: 4})
		w.all.Wait()
		if !errors.Is(w.errs["n0"], context.Canceled) {
			w.Errorf("one gave up: %v", w.errs["n0"])
		}
		for _, name := range []string{"n1", "n2", "n3", "a"} {
			if r := w.found[name]; r.Founders != [3]uint64{1, 1 << 63, 3} || r.Shards != 64 || w.errs[name] != nil {
				w.Errorf("%s found %+v, %v", name, r, w.errs[name])
			}
		}
		t, err := w.consul.Connect("c", 0).Table(w.Context(), cluster.Watch{})
		if err != nil || len(t.Candidates) != 0 {
			w.Errorf("candidates are left: %v, %v", t.Candidates, err)
		}
	})
}

// TestFoundAtOnce checks that many nodes that start at the same time agree on the founders.
func TestFoundAtOnce(t *testing.T) {
	t.Parallel()
	for data := range 2 {
		found(t, func(w *candidates) {
			for i := range 9 {
				c := cluster.Candidate{Node: fmt.Sprint("n", i), ID: uint64(i + 1)}
				if i == 8 && data == 1 {
					c.ClusterID, c.Shards = [16]byte{7}, 64
				}
				w.stand(w.Context(), c)
			}
			w.all.Wait()
			r := w.found["n0"]
			for name, err := range w.errs {
				// The node with data may arrive after the store has been bootstrapped.
				late := name == "n8" && errors.Is(err, controller.ErrTwoStores) && r.ClusterID != [16]byte{7}
				if err != nil && !late || !late && w.found[name] != r {
					w.Errorf("%s found %+v, %v, n0 %+v", name, w.found[name], err, r)
				}
			}
			n := len(slices.DeleteFunc(r.Founders[:], func(id uint64) bool { return id == 0 }))
			if n != 3 && (n != 1 || r.ClusterID != [16]byte{7}) {
				w.Errorf("%d begin: %+v", n, r)
			}
		})
	}
}

// TestFoundWithData checks that a node with data bootstraps the store alone. Such a node is
// rejected if another candidate also has data, or if the store has already been bootstrapped.
func TestFoundWithData(t *testing.T) {
	t.Parallel()
	found(t, func(w *candidates) {
		w.stand(w.Context(), cluster.Candidate{Node: "a", ID: 1})
		w.stand(w.Context(), cluster.Candidate{Node: "b", ID: 2, ClusterID: [16]byte{2}, Shards: 64})
		pass(time.Second)
		w.stand(w.Context(), cluster.Candidate{Node: "c", ID: 3, ClusterID: [16]byte{3}, Shards: 32})
		pass(time.Minute)
		if w.ended() != 2 {
			w.Error("one of two with data goes on, or somebody without")
		}
		for _, name := range []string{"b", "c"} {
			if err := w.errs[name]; !errors.Is(err, controller.ErrTwoStores) || !strings.Contains(err.Error(), "b and c both have data") {
				w.Errorf("%s: %v", name, err)
			}
		}
		w.stand(w.Context(), cluster.Candidate{Node: "b", ID: 2, ClusterID: [16]byte{2}, Shards: 64})
		w.stand(w.Context(), cluster.Candidate{Node: "c", ID: 4})
		w.all.Wait()
		for _, name := range []string{"a", "b", "c"} {
			if r := w.found[name]; r.Founders != [3]uint64{2} || r.Shards != 64 || r.ClusterID != [16]byte{2} || w.errs[name] != nil {
				w.Errorf("%s found %+v, %v", name, r, w.errs[name])
			}
		}
		w.stand(w.Context(), cluster.Candidate{Node: "d", ID: 5, ClusterID: [16]byte{5}, Shards: 64})
		w.all.Wait()
		if err := w.errs["d"]; !errors.Is(err, controller.ErrTwoStores) || !strings.Contains(err.Error(), "02000000-") || !strings.Contains(err.Error(), "05000000-") {
			w.Errorf("other data: %v", err)
		}
		w.stand(w.Context(), cluster.Candidate{Node: "e", ID: 6, ClusterID: [16]byte{2}, Shards: 64})
		w.all.Wait()
		if err := w.errs["e"]; !errors.Is(err, controller.ErrTwoStores) || !strings.Contains(err.Error(), "e holds a backup") {
			w.Errorf("a backup of the same store: %v", err)
		}
	})
}

// TestFoundTwoNames checks that two nodes with the same name do not bootstrap a store together,
// and that a killed process's registration eventually expires.
func TestFoundTwoNames(t *testing.T) {
	t.Parallel()
	found(t, func(w *candidates) {
		if _, err := w.consul.Connect("c", 0).Stand(w.Context(), "", cluster.Candidate{Node: "a", ID: 9}); err != nil {
			w.Fatal(err)
		}
		for i, name := range []string{"a", "b", "c"} {
			w.stand(w.Context(), cluster.Candidate{Node: name, ID: uint64(i + 2)})
		}
		pass(5 * time.Second)
		if log := w.said(); w.ended() != 0 || !strings.Contains(log, "are named a") {
			w.Errorf("%d have ended: %s", w.ended(), log)
		}
		w.all.Wait()
		if r := w.found["a"]; r.Founders != [3]uint64{2, 3, 4} {
			w.Errorf("found %+v", r)
		}
	})
}

// TestFoundWithAnObjection has a node that must not create an empty store. It still lets a node with data bootstrap one.
func TestFoundWithAnObjection(t *testing.T) {
	t.Parallel()
	found(t, func(w *candidates) {
		w.objections = map[string]error{"n1": errors.New("there are backups"), "n2": errors.New("there are backups")}
		for i, name := range []string{"n1", "n2", "n3"} {
			w.stand(w.Context(), cluster.Candidate{Node: name, ID: uint64(i + 1)})
		}
		pass(time.Minute)
		if log := w.said(); w.ended() != 0 || strings.Count(log, "there are backups") != 2 {
			w.Errorf("%d nodes have begun: %s", w.ended(), log)
		}
		w.stand(w.Context(), cluster.Candidate{Node: "restored", ID: 4, ClusterID: [16]byte{7}, Shards: 8})
		w.all.Wait()
		for name, r := range w.found {
			if r.ClusterID != [16]byte{7} || w.errs[name] != nil {
				w.Errorf("%s found %+v, %v", name, r, w.errs[name])
			}
		}
	})
}

// The running nodes would refuse the record of a new store, and stop serving.
func TestNewNodeWritesNoRecordIfConsulLosesIt(t *testing.T) {
	t.Parallel()
	for lostAfter := range 8 {
		found(t, func(w *candidates) {
			running := w.consul.Connect("c", 0)
			record, err := running.Establish(w.Context(), cluster.Record{Store: "replicated", Founders: [3]uint64{1, 2, 3}})
			if err != nil {
				w.Fatal(err)
			}
			w.stand(w.Context(), cluster.Candidate{Node: "n4", ID: 4})
			pass(time.Duration(lostAfter) * w.consul.Latency / 2)
			w.consul.Empty()
			pass(time.Second)
			record.Index = 0
			if _, err := running.Establish(w.Context(), record); err != nil {
				w.Errorf("a running node writes its record again: %v", err)
			}
			w.all.Wait()
			if got := w.found["n4"]; got.ClusterID != record.ClusterID || w.errs["n4"] != nil {
				w.Errorf("the new node has joined %+v, with the error %v", got, w.errs["n4"])
			}
		})
	}
}
