package actors_test

import (
	"context"
	"errors"
	"testing"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// stalledReplica is a store whose replica cannot catch up.
type stalledReplica struct{ *faultStore }

func (stalledReplica) CatchUp(context.Context) (context.Context, error) { return nil, errBroken }

// TestStalledReplicaIsNotScanned checks that a node does not answer from a replica that may lack the writes of
// the shards' next owners.
func TestStalledReplicaIsNotScanned(t *testing.T) {
	t.Parallel()
	r := newRig(t, stalledReplica{newFaultStore()}, withInboxes(t))
	_, exportErr := r.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{})
	_, listErr := r.ListStuck(t.Context(), &quernv1.MessageServiceListRequest{Limit: 1}, r.StuckInboxes)
	if !errors.Is(exportErr, failure.StoreUnavailable) || !errors.Is(listErr, failure.StoreUnavailable) {
		t.Errorf("export: %v; list: %v", exportErr, listErr)
	}
}
