package node

import (
	"context"
	"fmt"
	"testing"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// TestCopyAhead checks that a shard of any size is copied to its new owner while the old owner
// still serves the shard. Copying in advance is necessary because a move may freeze the shard for
// at most half a second. The copying that precedes the freeze must end even if the shard's records
// change faster than they can be copied.
func TestCopyAhead(t *testing.T) {
	t.Parallel()
	for _, changes := range []bool{false, true} {
		s, all := memory.New(1), storage.Batch{Epoch: 1, Records: make([]storage.Record, 5000)}
		for i := range all.Records {
			all.Records[i] = storage.Record{Key: fmt.Append(nil, i), Value: make([]byte, 100)}
		}
		if _, err := s.Raise(t.Context(), []storage.Raise{{Epoch: 1}}); err != nil {
			t.Fatal(err)
		}
		s.Commit(t.Context(), []storage.Batch{all})
		sent := make(map[string]bool)
		c := copies{s, func(ctx context.Context, _ cluster.Member, chunk *quernv1.PeerServiceCopyRequest) error {
			for _, r := range chunk.GetRecords() {
				sent[string(r.GetKey())] = true
			}
			if changes {
				s.Commit(ctx, []storage.Batch{all})
			}
			return nil
		}}.Begin(cluster.Member{}, cluster.Incarnation{}, controller.Offer{})
		if err := c.Send(t.Context(), false); err != nil || len(sent) != len(all.Records) {
			t.Errorf("%d records went ahead, %v", len(sent), err)
		}
		c.Close()
	}
}
