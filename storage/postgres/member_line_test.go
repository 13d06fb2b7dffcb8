//go:build system

package postgres_test

import (
	"context"
	"errors"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// TestMembersStopOnAnotherTimeline checks that claiming a shard, which members do automatically,
// does not bypass the check for a promotion or a restore. Only accepting the loss does.
func TestMembersStopOnAnotherTimeline(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	o := postgres.Options{URL: server.URL("schema=quern"), Cluster: "blue"}
	s := open(t, o)
	raise(t, s, storage.Raise{Shard: 1, Epoch: 7})
	raise(t, s, storage.Raise{Shard: 3, Epoch: 7})
	if err := errors.Join(server.Stop(), server.StartAs(t.Context(), "recovery.signal")); err != nil {
		t.Fatal(err)
	}
	refused(t, s, storage.Raise{Shard: 1, Epoch: 9}, postgres.ErrBackwards)
	refused(t, s, storage.Raise{Shard: 2, Epoch: 9}, postgres.ErrBackwards) // this process never raised shard 2
	if err := s.Close(t.Context()); err != nil {
		t.Error(err)
	}
	o.AcceptLoss = true
	s = open(t, o)
	defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()
	for _, shard := range []uint32{1, 2, 3} {
		raise(t, s, storage.Raise{Shard: shard, Epoch: 9})
	}
}
