package data_test

import (
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func (r *rig) wantAll(want string) {
	r.t.Helper()
	got, err := keysOf(grains.All[order](r.t.Context(), r, "Order", grains.Range[string]{}))
	if got != want || err != nil {
		r.t.Errorf("all grains: got %q, %v; want %q", got, err, want)
	}
}

// TestZeroStateExists brings a state back to zero in each way that a handler can run.
func TestZeroStateExists(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders(cities).TrackChanges())
		for _, key := range []string{"call", "deleted", "edit", "message", "slow", "txn"} {
			r.set(key, order{City: "Oslo"})
		}
		cursor := wantChanges(t, r, "", "call deleted edit message slow txn")
		r.set("call", order{})
		r.set("deleted", order{})
		r.remove("deleted")
		edit := &quernv1.MaintenanceServiceEditRequest{Kind: "Order", Key: "edit", Was: `{"City":"Oslo"}`, State: `{"City":""}`}
		if _, err := r.Edit(t.Context(), edit); err != nil {
			t.Fatal(err)
		}
		if _, err := relay.Call(t.Context(), r, "message", order{}); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(time.Second)
		if _, err := setSlow.Call(t.Context(), r, "slow", order{}); err != nil {
			t.Fatal(err)
		}
		txn := handles.NewTxn(r, "txn")
		set.In(txn, "txn", order{})
		if err := txn.Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			r.wantIn("", "call edit message slow txn")
			r.wantAll("call edit message slow txn")
			wantChanges(t, r, cursor, "call -deleted edit message slow txn")
			r.Deploy(orders(cities).TrackChanges())
		}
	})
}

// TestOnlyAChangeCreatesAGrain stores results for grains whose states have never changed, or were deleted.
func TestOnlyAChangeCreatesAGrain(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders(cities))
		r.set("deleted", order{City: "Oslo"})
		r.remove("deleted")
		for _, key := range []string{"deleted", "new"} {
			_, err := refuse.IdempotencyKey("one").Call(t.Context(), r, key, order{City: "Oslo"})
			if err == nil {
				t.Fatal("the call was not refused")
			}
			_, err = set.IdempotencyKey("two").Call(t.Context(), r, key, order{Labels: []string{}})
			if err != nil {
				t.Fatal(err)
			}
		}
		r.wantAll("")
		if states := r.records('s'); len(states) > 0 {
			t.Errorf("the store has %q", states[0].Key)
		}
	})
}

// TestZeroStateOutlivesItsProgram writes the state before the kind has an index, and moves it to another store.
func TestZeroStateOutlivesItsProgram(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders())
		r.set("a", order{Cents: 1})
		r.set("a", order{})
		r.Deploy(orders(cities).TrackChanges())
		r.wantIn("", "a")
		wantChanges(t, r, "", "a")
		page, err := r.ListKeys(t.Context(), &quernv1.KeyServiceListRequest{Kind: "Order"})
		if err != nil || len(page.GetKeys()) != 1 {
			t.Errorf("got the list %v, %v", page, err)
		}
		exported, err := r.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Order"})
		if err != nil || len(exported.GetKeys()) != 1 {
			t.Fatalf("got the export %v, %v", exported, err)
		}

		other := newRig(t, 1)
		other.Deploy(orders(cities))
		if err := other.PauseGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		in := &quernv1.TransferServiceImportRequest{Key: "a", Kind: "Order", Keys: exported.GetKeys()}
		op := &handles.Operation{Method: invoke.ImportKeys, Key: "a", Request: in, Reply: new(quernv1.TransferServiceImportResponse)}
		if err := other.Invoke(t.Context(), op); err != nil {
			t.Fatal(err)
		}
		other.wantIn("", "a")
	})
}

// TestIndexFunctionNeedNotHandleTheZeroState binds a function that relies on what every handler has set.
func TestIndexFunctionNeedNotHandleTheZeroState(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(_ *testing.T, r *rig) {
		r.Deploy(orders(grains.OnIndex(byCity, func(o *order) []string { return []string{o.Labels[0]} })))
		r.set("a", order{Labels: []string{"Oslo"}})
		r.set("a", order{})
		r.wantIn("Oslo", "")
		r.wantAll("a")
	})
}
