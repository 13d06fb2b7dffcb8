//go:build system

package node_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestFirstServerWaitsForUpgrade checks that no server can be added while a member cannot read the format
// for several servers, and that the shards of all members move once it has left.
func TestFirstServerWaitsForUpgrade(t *testing.T) {
	t.Parallel()
	first, second := testservice.Postgres(t), testservice.Postgres(t)
	w := &members{T: t, store: first.URL(), Cluster: testnode.NewCluster("c", 0)}
	open := func(number int, features cluster.Features) *testnode.Process {
		w.disks[number] = vfs.NewMem()
		p, err := w.open(number, features)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	old, n2 := open(1, cluster.NewFeatures(actors.Features()...)), open(2, "")
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	change := func(action, server, url string) error {
		_, err := n2.ChangeStore(ctx, &quernv1.StoreServiceChangeRequest{Action: action, Server: server, Url: url})
		return err
	}
	if err := change("add", "pg2", second.URL()); !errors.Is(err, failure.StateTooNew) || !strings.Contains(err.Error(), "n1") {
		t.Fatalf("beside an old member: %v", err)
	}
	if err := old.Close(ctx); err != nil {
		t.Fatal(err)
	}
	open(3, "")
	poll.Within(t, time.Minute, "the server is added", func() bool { return change("add", "pg2", second.URL()) == nil })
	if err := change("drain", "main", ""); err != nil {
		t.Fatal(err)
	}
	poll.Within(t, time.Minute, "all shards have moved", func() bool {
		s, err := n2.StoreStatus(ctx, nil)
		return err == nil && s.GetServers()[1].GetShards() == n2.Shards()
	})
	if made, err := n2.Backup(ctx, t.TempDir()); err != nil || made.Bytes == 0 {
		t.Errorf("backup: %+v, %v", made, err)
	}
}
