//go:build system

package deploy

import (
	"context"
	"testing"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/consul"
	engine "github.com/quern-io/quern/internal/node"
)

// lockless is a client of Consul that may not acquire locks.
type lockless struct{ *consul.Authority }

func (lockless) Acquire(context.Context, cluster.Session, []cluster.LockWrite) ([]cluster.Result, error) {
	return nil, cluster.ErrDenied
}

// openSick opens a node that cannot acquire its shards, and returns the address of its HTTP port.
func openSick(t *testing.T, addr string) string {
	t.Helper()
	authority, err := consul.New(consul.Config{Cluster: "sick", Address: addr})
	if err != nil {
		t.Fatal(err)
	}
	cfg := engine.Config{Store: engine.StoreMemory, Consul: addr, Cluster: "sick", Shards: 8, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0"}
	node, err := engine.OpenIn(t.Context(), cfg, engine.Environment{Authority: lockless{authority}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.Background()) }) // fails once Consul has been killed
	return node.HTTPAddr()
}
