package data_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestCodeThatCannotLeaveTheShardIsConfined lets an upgrade or an index function hang on eight grains of one shard.
// The work is repeated for longer than a handler stays contained.
func TestCodeThatCannotLeaveTheShardIsConfined(t *testing.T) {
	t.Parallel()
	slowly := func(r *rig, key string, _ *quernv1.KeyRecord) {
		_, _ = setSlow.Call(r.t.Context(), r, key, orderOf(key))
	}
	imports := func(r *rig, key string, exported *quernv1.KeyRecord) {
		in := &quernv1.TransferServiceImportRequest{Key: key, Kind: "Order", Keys: []*quernv1.KeyRecord{exported}, Overwrite: true, StatesOnly: true}
		_ = r.Invoke(r.t.Context(), &handles.Operation{Method: invoke.ImportKeys, Key: key, Request: in, Reply: new(quernv1.TransferServiceImportResponse)})
	}
	migrates := func(r *rig, _ string, _ *quernv1.KeyRecord) {
		_, _ = r.Migrate(r.t.Context(), &quernv1.MaintenanceServiceMigrateRequest{Kind: "Order"})
	}
	for name, row := range map[string]struct {
		indexes, empty bool // whether an index function hangs, and whether the store is empty at first
		work           func(r *rig, key string, exported *quernv1.KeyRecord)
	}{
		"migration":                 {work: migrates},
		"build of an index":         {indexes: true, work: func(*rig, string, *quernv1.KeyRecord) {}},
		"upgrade in an import":      {work: imports},
		"upgrade of a slow handler": {work: slowly},
		"index of a slow handler":   {indexes: true, empty: true, work: slowly},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
				keys := strings.Fields("bad1 bad2 bad3 bad4 bad5 bad6 bad7 bad8 good")
				exported := make(map[string]*quernv1.KeyRecord)
				if !row.empty {
					exported = r.storeOrders(keys)
				}
				release := make(chan struct{})
				defer close(release)
				var hung, passed atomic.Int32
				examine := func(o *order) {
					if o.City == "Atlantis" {
						hung.Add(1)
						<-release
					}
					passed.Add(1)
				}
				part := grains.Upgrade(1, func(old, _ *order) error { examine(old); return nil })
				if row.indexes {
					part = grains.OnIndex(byCity, func(o *order) []string { examine(o); return nil })
				}
				r.Deploy(orders(part))
				var delay time.Duration
				for cycle := range 12 {
					for _, key := range keys {
						go row.work(r, key, exported[key])
					}
					synctest.Wait()
					delay += r.delayOfNeighbor(6 * time.Second)
					if cycle >= 10 {
						bubble.Pass(11 * time.Minute)
					}
				}
				if delay > 8*time.Second || hung.Load() != 8 || passed.Load() == 0 {
					t.Errorf("%d hangs have delayed a neighbor by %v, and %d runs have returned", hung.Load(), delay, passed.Load())
				}
				if got := r.finding("QuernHandlerHangs"); !strings.Contains(got, "did not return on bad") {
					t.Errorf("the finding is %q", got)
				}
			})
		})
	}
}

func orderOf(key string) order {
	if strings.HasPrefix(key, "bad") {
		return order{City: "Atlantis"}
	}
	return order{City: "Oslo"}
}

// storeOrders stores an order under each key, and returns their exported records.
func (r *rig) storeOrders(keys []string) map[string]*quernv1.KeyRecord {
	r.t.Helper()
	r.Deploy(orders())
	for _, key := range keys {
		r.set(key, orderOf(key))
	}
	page, err := r.ExportKeys(r.t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Order"})
	if err != nil {
		r.t.Fatal(err)
	}
	exported := make(map[string]*quernv1.KeyRecord)
	for _, one := range page.GetKeys() {
		exported[one.GetKey()] = one
	}
	return exported
}
