//go:build system

package node_test

import (
	"context"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestShardsMoveToTheFirstAddedServer also checks that the cluster records that its store has grown.
func TestShardsMoveToTheFirstAddedServer(t *testing.T) {
	t.Parallel()
	first, second := testservice.Postgres(t), testservice.Postgres(t)
	w := &members{T: t, store: first.URL(), Cluster: testnode.NewCluster("c", 0)}
	open := func(number int) *testnode.Process {
		w.disks[number] = vfs.NewMem()
		p, err := w.open(number, "")
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	open(1)
	n2 := open(2)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	change := func(action, server, url string) error {
		_, err := n2.ChangeStore(ctx, &quernv1.StoreServiceChangeRequest{Action: action, Server: server, Url: url})
		return err
	}
	if err := change("add", "pg2", second.URL()); err != nil {
		t.Fatal(err)
	}
	if record := w.record(); !record.Features.Has("several-servers") {
		t.Errorf("the record is %+v", record)
	}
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
