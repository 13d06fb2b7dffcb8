//go:build system

package deploy

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	engine "github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// openCrashed opens a node whose store says that the previous process ended while a suspect ran, after three
// earlier crashes, of which a call has caused one. The record of its blocks is damaged.
func openCrashed(t *testing.T) *engine.Node {
	t.Helper()
	const (
		suspect = `{"id":"1","kind":"Fault","key":"k","method":"Fault/Break","lost":2,"marked":true}`
		refused = `{"id":"2","kind":"Fault","key":"k","method":"Fault/Break","convicted":true,"evidence":"a panic"}`
	)
	loss := fmt.Sprintf(`{"at":%d}`, time.Now().UnixMilli())
	marks := fmt.Appendf(nil, `{"process":"lost","lost_owners":[%[1]s,%[1]s,%[1]s],"entries":[%s,%s]}`, loss, suspect, refused)
	store := faultstore.Durable(1)
	if _, err := store.Raise(t.Context(), []storage.Raise{{Epoch: 1}}); err != nil {
		t.Fatal(err)
	}
	last := storage.Batch{Epoch: 1, Records: []storage.Record{{Key: []byte("u"), Value: marks}, {Key: []byte("b"), Value: []byte{9}}}}
	if err := store.Commit(t.Context(), []storage.Batch{last})[0].Err; err != nil {
		t.Fatal(err)
	}
	cfg := engine.Config{Store: engine.StoreMemory, Kinds: []*grains.Kind{faults(nil)}, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0"}
	env := engine.Environment{Store: store, Runtime: func(c *actors.Config) { c.CountsCrashes = true }}
	node, err := engine.OpenIn(t.Context(), cfg, env)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := node.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return node
}
