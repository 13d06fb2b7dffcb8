package node_test

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// TestClusterChecksTheIndexesOfAStandaloneNode moves a store from a standalone node to a cluster. A release
// without indexes may have run in between, so the cluster must visit the grains, but only at its first start.
func TestClusterChecksTheIndexesOfAStandaloneNode(t *testing.T) {
	t.Parallel()
	var visited atomic.Int64
	rename := grains.Write[string, struct{}]("Town", "Rename")
	towns := grains.New("Town",
		grains.OnWrite(rename, func(name *string, _ *grains.Turn, in string) (struct{}, error) {
			*name = in
			return struct{}{}, nil
		}),
		grains.OnIndex(grains.NewIndex[string, string]("Town", "byName"), func(name *string) []string { return []string{*name} }))
	inMembers(t, databaseURL, func(w *members) {
		db := newDatabase()
		db.OnRead(func(r faultstore.Read) error { // only a visit loads the grain
			if slices.ContainsFunc(r.Keys, func(key []byte) bool { return string(key) == "s\x04Town{t}m" }) {
				visited.Add(1)
			}
			return r.Do()
		})
		w.kinds, w.shared = []*grains.Kind{towns}, db
		alone, err := node.OpenIn(w.Context(), node.Config{Store: node.StoreMemory, Kinds: w.kinds}, node.Environment{Store: w.shared})
		if err != nil {
			w.Fatal(err)
		}
		w.pass(time.Second) // for the first pass
		_, err = rename.Call(w.Context(), alone, "{t}m", "Oslo")
		if err := errors.Join(err, alone.Close(w.Context())); err != nil {
			w.Fatal(err)
		}
		for start, want := range []int64{1, 0} {
			visited.Store(0)
			member := w.openInOrder(1)[0]
			if got := visited.Load(); got != want {
				w.Errorf("start %d has visited %d grains, want %d", start, got, want)
			}
			member.Kill()
			w.pass(time.Minute)
		}
	})
}
