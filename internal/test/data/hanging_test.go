package data_test

import (
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// hangingIndex returns an index whose function waits for release if an order is in Atlantis.
func hangingIndex(release <-chan struct{}) grains.Part[order] {
	return grains.OnIndex(byCity, func(o *order) []string {
		if o.City == "Atlantis" {
			<-release
		}
		return []string{o.City}
	})
}

func (r *rig) wantCity(key, want string) {
	r.t.Helper()
	if got, err := get.Call(r.t.Context(), r, key, struct{}{}); got.City != want || err != nil {
		r.t.Errorf("%s is in %q, %v; want %q", key, got.City, err, want)
	}
}

// TestHangingIndexFunctionLeavesNoEffects abandons a turn whose handler has already returned its effects.
// The next turn of the shard must not take them for its own.
func TestHangingIndexFunctionLeavesNoEffects(t *testing.T) {
	t.Parallel()
	move := grains.Write[string, struct{}]("Order", "Move")
	onMove := grains.OnWrite(move, func(o *order, t *grains.Turn, city string) (struct{}, error) {
		o.City = city
		set.Send(t, "witness", order{City: "moved to " + city})
		return struct{}{}, nil
	})
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		release := make(chan struct{})
		defer close(release)
		r.Deploy(orders(hangingIndex(release), onMove))
		r.wantIn("Oslo", "")
		for _, key := range []string{"a", "b"} {
			if _, err := move.Call(t.Context(), r, key, "Oslo"); err != nil {
				t.Fatal(err)
			}
		}
		go func() { // the caller's goroutine may be the one that hangs
			_, _ = move.Call(t.Context(), r, "a", "Atlantis")
		}()
		bubble.Pass(10 * time.Second)
		r.wantCity("b", "Oslo")
		bubble.Pass(time.Minute)
		r.wantCity("a", "Oslo")
		r.wantCity("witness", "moved to Oslo")
	})
}

func TestHangingIndexFunctionUndoesAnImport(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders())
		r.set("a", order{City: "Atlantis"})
		exported, err := r.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Order"})
		if err != nil {
			t.Fatal(err)
		}
		r.set("a", order{City: "Oslo"})

		release := make(chan struct{})
		defer close(release)
		r.Deploy(orders(hangingIndex(release)))
		r.wantIn("Oslo", "a")
		if err := r.PauseGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		in := &quernv1.TransferServiceImportRequest{Key: "a", Kind: "Order", Keys: exported.GetKeys(), Overwrite: true}
		out := new(quernv1.TransferServiceImportResponse)
		err = r.Invoke(t.Context(), &handles.Operation{Method: invoke.ImportKeys, Key: "a", Request: in, Reply: out})
		wantError(t, err, failure.OutcomeUnknown, "still running")
		bubble.Pass(time.Minute)
		r.wantCity("a", "Oslo")
		r.wantIn("Oslo", "a")
	})
}

func TestHangingNewIndexLeavesTheOthersInUse(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders(debts))
		r.set("a", order{City: "Atlantis"})
		bubble.Pass(time.Second)
		release := make(chan struct{})
		owner := r.sibling()
		owner.Deploy(orders(hangingIndex(release), debts, renamed()))
		defer owner.Stop()
		defer close(release)
		bubble.Pass(time.Minute)
		for name, node := range map[string]*rig{"old": r, "new": owner} {
			if n, err := byDebt.Count(t.Context(), node); n != 1 || err != nil {
				t.Errorf("on the %s node, the unchanged index has %d entries, %v", name, n, err)
			}
		}
		_, err := byCity.Count(t.Context(), owner)
		wantError(t, err, failure.IndexNotReady, "byCity")
	})
}

func TestCheckOfIndexesHangsOnlyOnce(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(4), func(t *testing.T, r *rig) {
		r.Deploy(orders(cities))
		for i := range 20 {
			r.set(strconv.Itoa(i), order{City: "Oslo"})
		}
		r.wantIn("Rome", "")
		release := make(chan struct{})
		defer close(release)
		var hung atomic.Int64
		r.Deploy(orders(grains.OnIndex(byCity, func(o *order) []string {
			hung.Add(1)
			<-release
			return []string{o.City}
		})))
		bubble.Pass(3 * time.Minute)
		if hung.Load() != 2 {
			t.Errorf("%d calls hang, want one of the sample and one of the check", hung.Load())
		}
	})
}
