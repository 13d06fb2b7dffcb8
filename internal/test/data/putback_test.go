package data_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/transfer"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

var (
	charge      = grains.Write[int64, int64]("Order", "Charge")
	chargeLater = grains.Write[int64, struct{}]("Order", "ChargeLater") // in an hour
	chargeSlow  = grains.Write[int64, struct{}]("Order", "ChargeSlow")  // takes a second
	addNote     = grains.Write[string, struct{}]("Order", "AddNote")
	notes       = grains.NewFeed[string]("Order", "notes")
)

func chargedOrders() *grains.Kind {
	return orders(cities,
		grains.OnWrite(charge, func(o *order, _ *grains.Turn, cents int64) (int64, error) {
			o.Cents += cents
			return o.Cents, nil
		}),
		grains.OnWrite(chargeLater, func(_ *order, t *grains.Turn, cents int64) (struct{}, error) {
			charge.Send(t, t.Key(), cents, grains.After(time.Hour))
			return struct{}{}, nil
		}),
		grains.OnWrite(chargeSlow, func(o *order, _ *grains.SlowTurn, cents int64) (struct{}, error) {
			<-time.After(time.Second)
			o.Cents += cents
			return struct{}{}, nil
		}),
		grains.OnWrite(addNote, func(_ *order, t *grains.Turn, text string) (struct{}, error) {
			notes.Append(t, text)
			return struct{}{}, nil
		})).Keeps(notes).TrackChanges()
}

func (r *rig) must(_ any, err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) wantCents(key string, want int64) {
	r.t.Helper()
	if got, err := get.Call(r.t.Context(), r, key, struct{}{}); got.Cents != want || err != nil {
		r.t.Errorf("%s has %d cents, %v; want %d", key, got.Cents, err, want)
	}
}

// export returns a file with all keys.
func (r *rig) export() *os.File {
	r.t.Helper()
	file, err := os.Create(filepath.Join(r.t.TempDir(), "keys"))
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = file.Close() })
	r.must(transfer.Export(r.t.Context(), r, file, transfer.Filter{}, nil))
	return file
}

// importTarget implements transfer.Target.
type importTarget struct{ *rig }

func (r importTarget) Shards() uint32 { return r.Store.Info().Shards }

// importFile imports a file, and replaces the keys that exist.
func (r *rig) importFile(file *os.File, statesOnly bool) (transfer.Counts, error) {
	i := transfer.Importer{
		Target: importTarget{r}, File: file,
		Overwrite:  transfer.Permission{Given: true},
		StatesOnly: transfer.Permission{Given: statesOnly, Name: "--states-only"},
		Progress:   func(string, int64, int64, string) {},
		Warn:       func(message string) { r.t.Error(message) },
		Paused:     func() {},
	}
	if _, err := i.Compare(r.t.Context()); err != nil {
		return transfer.Counts{}, err
	}
	return i.Write(r.t.Context())
}

func (r *rig) putBack(file *os.File, replaced int) {
	r.t.Helper()
	if n, err := r.importFile(file, true); n.Replaced != replaced || err != nil {
		r.t.Fatalf("got %+v, %v; want %d replaced", n, err, replaced)
	}
}

func TestPutBackRepeatsNoReminder(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
		ctx := t.Context()
		r.Deploy(chargedOrders())
		r.set("a", order{City: "Oslo", Cents: 1000})
		r.set("b", order{City: "Oslo"})
		r.must(chargeLater.Call(ctx, r, "a", -700))
		file := r.export()
		bubble.Pass(2 * time.Hour)
		r.set("a", order{City: "Rome", Cents: 5})
		r.must(chargeLater.Call(ctx, r, "a", -20))
		r.must(charge.IdempotencyKey("tip").Call(ctx, r, "a", 1))
		cursor := wantChanges(t, r, "", "b a")

		_, err := r.importFile(file, false)
		wantError(t, err, failure.ConditionFailed, "use --states-only")
		r.wantCents("a", 6)

		r.putBack(file, 1)
		r.wantIn("Oslo", "a b")
		r.wantIn("Rome", "")
		wantChanges(t, r, cursor, "a")
		if got, err := charge.IdempotencyKey("tip").Call(ctx, r, "a", 1); got != 6 || err != nil {
			t.Errorf("a retry got %d, %v; want its stored result", got, err)
		}
		bubble.Pass(2 * time.Hour)
		r.wantCents("a", 980) // the present reminder has run, so nothing was paused
	})
}

// TestImportRecognizesItsOwnWork imports messages that have passed through another store, and into a
// store that has been restored since.
func TestImportRecognizesItsOwnWork(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(chargedOrders())
		r.must(chargeLater.Call(t.Context(), r, "a", -700))
		r.must(charge.IdempotencyKey("nothing").Call(t.Context(), r, "b", 0))
		file := r.export()
		other := newRig(t, 2)
		other.Deploy(chargedOrders())
		if n, err := other.importFile(file, false); n.Added != 2 || n.Total() != 2 || err != nil {
			t.Fatalf("got %+v, %v; want two added keys, although they have no states", n, err)
		}
		if n, err := other.importFile(file, false); n.Same != 2 || err != nil {
			t.Fatalf("a second import got %+v, %v", n, err)
		}

		r.Stop()
		r.must(nil, actors.Revive(t.Context(), r.Store, time.Now()))
		bubble.Pass(actors.ReviveDelay)
		r.Deploy(chargedOrders())
		_, err := r.importFile(other.export(), false)
		wantError(t, err, failure.ConditionFailed, "come from this store")
	})
}

// TestPutBackRaisesNoEpoch takes its file from a restored store, whose epoch is far ahead.
func TestPutBackRaisesNoEpoch(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		restored := newRig(t, 1)
		r.must(nil, actors.Revive(t.Context(), restored.Store, time.Now()))
		bubble.Pass(actors.ReviveDelay)
		restored.Deploy()
		r.must(handles.NewMapEntry(restored, "m").Put(t.Context(), []byte("good"), handles.PutOptions{}))
		r.must(handles.NewLock(restored, "l").Grant(t.Context(), handles.LockOptions{Owner: "ann", TTL: time.Minute}))

		r.Deploy()
		r.must(handles.NewMapEntry(r, "m").Put(t.Context(), []byte("bad"), handles.PutOptions{}))
		r.Store.OnRaise(func(q faultstore.Raise) ([]storage.Raised, error) {
			t.Error("an epoch was raised")
			return q.Do()
		})
		if n, err := r.importFile(restored.export(), true); n.Replaced != 1 || n.Total() != 1 || err != nil {
			t.Errorf("got %+v, %v; want the map entry, and no lock", n, err)
		}
	})
}

// TestImportWaitsForASlowHandler checks that the handler's copy of the state does not replace the import.
func TestImportWaitsForASlowHandler(t *testing.T) {
	t.Parallel()
	for _, statesOnly := range []bool{true, false} {
		bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
			r.Deploy(chargedOrders())
			r.set("a", order{Cents: 1})
			r.set("b", order{Cents: 2})
			file := r.export()
			r.set("a", order{Cents: 10})
			r.set("b", order{Cents: 20})
			go func() {
				if _, err := chargeSlow.Call(t.Context(), r, "a", 100); err != nil {
					t.Error(err)
				}
			}()
			bubble.Pass(time.Millisecond)
			if n, err := r.importFile(file, statesOnly); n.Replaced != 2 || err != nil {
				t.Errorf("got %+v, %v", n, err)
			}
			bubble.Pass(time.Minute)
			r.wantCents("a", 1)
			r.wantCents("b", 2)
		})
	}
}

// TestPutBackWaitsForAHold delays the home's decision while the other grain is held.
func TestPutBackWaitsForAHold(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
		r.Deploy(chargedOrders())
		home, held := keyIn(0), keyIn(1)
		free := "{" + held + "}free"
		r.set(held, order{Cents: 1})
		r.set(free, order{Cents: 2})
		file := r.export()
		r.set(held, order{Cents: 10})
		r.set(free, order{Cents: 20})
		importer := transfer.Importer{
			Target: importTarget{r}, File: file, Progress: func(string, int64, int64, string) {},
			Overwrite: transfer.Permission{Given: true}, StatesOnly: transfer.Permission{Given: true},
		}
		r.must(importer.Compare(t.Context()))

		r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			<-time.After(100 * time.Millisecond)
			return c.Do()
		})
		go func() {
			txn := handles.NewTxn(r, home)
			charge.In(txn, home, -100)
			charge.In(txn, held, 100)
			if err := txn.Commit(t.Context()); err != nil {
				t.Error(err)
			}
		}()
		bubble.Pass(50 * time.Millisecond)
		if n, err := importer.Write(t.Context()); n.Replaced != 2 || err != nil {
			t.Errorf("got %+v, %v", n, err)
		}
		bubble.Pass(time.Minute)
		r.wantCents(home, -100)
		r.wantCents(held, 1)
		r.wantCents(free, 2)
	})
}

func TestPutBackExpectsAVersion(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		ctx := t.Context()
		r.Deploy(chargedOrders())
		r.set("a", order{Cents: 1})
		exported, err := r.ExportKeys(ctx, &quernv1.TransferServiceExportRequest{Kind: "Order"})
		r.must(nil, err)
		keys := exported.GetKeys()
		r.set("a", order{Cents: 2})
		for _, tt := range []struct {
			name    string
			change  func()
			refused bool
		}{
			{"the state", func() { r.must(charge.Call(ctx, r, "a", 1)) }, true},
			{"a feed", func() { r.must(addNote.Call(ctx, r, "a", "x")) }, true},
			{"nothing", func() { r.must(charge.IdempotencyKey("k").Call(ctx, r, "a", 0)) }, false},
		} {
			compared, err := r.CompareKeys(ctx, &quernv1.TransferServiceCompareRequest{Kind: "Order", Keys: keys, StatesOnly: true})
			r.must(nil, err)
			keys[0].ExpectedVersion = compared.GetVersions()[0]
			tt.change()
			in := &quernv1.TransferServiceImportRequest{Key: "a", Kind: "Order", Keys: keys, Overwrite: true, StatesOnly: true}
			out := new(quernv1.TransferServiceImportResponse)
			r.must(nil, r.Invoke(ctx, &handles.Operation{Method: invoke.ImportKeys, Key: "a", Request: in, Reply: out}))
			if refused := len(out.GetFailures()) == 1 && out.GetFailures()[0].GetReason() == "CONDITION_FAILED"; refused != tt.refused {
				t.Errorf("after a change of %s: got %v", tt.name, out)
			}
			keys[0].ExpectedVersion = nil
		}
		r.wantCents("a", 1)
	})
}
