package grains_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
	"weak"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// partEntries is the number of books in one part of an import. It is more than the sweep deletes
// in one step.
const partEntries = 1100

// importPart sends a part of an import that overwrites the grain "main". The last part has no
// entries.
func (k *keeper) importPart(upload string, part int, last bool) error {
	k.t.Helper()
	if _, err := k.rt.PauseGrains(k.t.Context()); err != nil {
		return err
	}
	c := &quernv1.KeyCollection{Name: "books", KeyType: "string"}
	for i := 0; i < partEntries && !last; i++ {
		c.Entries = append(c.Entries, &quernv1.KeyEntry{Key: `"` + title(part*partEntries+i) + `"`, Value: []byte(`"imported"`)})
	}
	var reply quernv1.TransferServiceImportResponse
	err := k.Invoke(k.t.Context(), &handles.Operation{Method: invoke.ImportKeys, Key: "main", Reply: &reply, Request: &quernv1.TransferServiceImportRequest{
		Key: "main", Kind: "Library", Overwrite: true,
		Keys: []*quernv1.KeyRecord{{Key: "main", More: !last, UploadId: upload, Part: uint32(part), Collections: []*quernv1.KeyCollection{c}}},
	}})
	for _, f := range reply.GetFailures() {
		reason, _ := failure.ParseReason(f.GetReason())
		err = failure.New(reason, "%s", f.GetMessage())
	}
	return err
}

func (k *keeper) mustImportPart(upload string, part int, last bool) {
	k.t.Helper()
	if err := k.importPart(upload, part, last); err != nil {
		k.t.Fatalf("part %d of upload %s: %v", part, upload, err)
	}
}

// TestImportInPartsIsAtomic checks that staged entries are invisible until the last part, and that
// the sweep neither deletes them nor waits for them.
func TestImportInPartsIsAtomic(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newKeeper(t, actors.Config{})
		k.stock(100)
		k.mustImportPart("a", 0, false)
		k.change(func(t grains.AnyTurn) { loans.Trim(t, 0) })
		bubble.Pass(3 * time.Second)
		k.mustImportPart("a", 1, false)
		k.mustImportPart("a", 1, false) // a retry
		if n := k.records('e'); n != 100+2*partEntries {
			t.Errorf("the store has %d entries, want the old books and two parts", n)
		}
		k.want("100 0 100", lengths)
		k.want("oldtrue", book(title(0)))
		k.mustImportPart("a", 2, true)
		k.wantSwept(2 * partEntries)
		for range 2 {
			k.want(fmt.Sprint(2*partEntries, 0, 100), lengths)
			k.want("importedtrue", book(title(0)))
			k.restart()
		}
		k.wantSwept(2 * partEntries)
	})
}

func TestInterruptedImportLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(*keeper){
		"restart":      func(k *keeper) { k.restart() },
		"sender stops": func(*keeper) { bubble.Pass(11 * time.Minute) },
		"another upload begins, and stops": func(k *keeper) {
			k.mustImportPart("b", 0, false)
			if err := k.importPart("a", 1, false); !errors.Is(err, failure.Moving) {
				k.t.Errorf("a part of the replaced upload got %v", err)
			}
			bubble.Pass(11 * time.Minute)
		},
		"commit is refused": func(k *keeper) {
			k.store.OnCommit(faultstore.Refuse)
			if err := k.importPart("a", 1, false); err == nil {
				k.t.Error("a part was acknowledged without its commit")
			}
			k.store.OnCommit(nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				k := newKeeper(t, actors.Config{})
				k.stock(10)
				k.mustImportPart("a", 0, false)
				interrupt(k)
				for part := 1; part <= 2; part++ {
					if err := k.importPart("a", part, true); !errors.Is(err, failure.Moving) {
						t.Errorf("ending the upload with part %d: got %v, want MOVING", part, err)
					}
				}
				k.wantSwept(20)
				k.want("10 10 10", lengths)
			})
		})
	}
}

// TestEndedUploadIsFreed checks that no timer keeps an ended upload in memory, which would also
// keep the shard's activation there. The test detects this by watching whether the upload's ID is
// garbage collected.
func TestEndedUploadIsFreed(t *testing.T) {
	// The test is not parallel, because other tests would keep the items of shared pools alive.
	for name, status := range map[string]storage.Status{"replaced": storage.Done, "rolled back": storage.Refused, "activation ends": storage.Unclear} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k := newKeeper(t, actors.Config{})
				id := strings.Repeat("a", 64)
				held := weak.Make(unsafe.StringData(id))
				k.mustImportPart(id, 0, false)
				if status == storage.Done {
					k.mustImportPart("b", 0, false)
				} else {
					k.store.OnBatch(func(storage.Batch) (storage.Status, bool) { return status, false })
					if err := k.importPart(strings.Clone(id), 1, false); err == nil {
						t.Error("a part was acknowledged without its commit")
					}
					k.store.OnCommit(nil)
				}
				bubble.Pass(3 * time.Second)
				for range 3 { // a sync.Pool keeps its items for two garbage collections
					runtime.GC()
				}
				if held.Value() != nil {
					t.Error("the upload is still in memory")
				}
			})
		})
	}
}
