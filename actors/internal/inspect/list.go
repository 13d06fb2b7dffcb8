package inspect

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/internal/sys/clock"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// ListKeys calls the given function for each key of a page, in byte order. It returns the cursor of
// the next page, which is empty after the last page. value is the reply to q.Get, or nil if q.Get
// is nil or the state cannot be read.
func (ins *Inspector) ListKeys(
	ctx context.Context, q *query.Query, found func(key string, value proto.Message),
) (next string, err error) {
	k, err := ins.kinds.Find(q.Kind)
	if err != nil {
		return "", err
	}
	ctx, err = ins.prepareToShow(ctx, q.Kind, q.Prefix)
	if err != nil {
		return "", err
	}
	next, err = ins.scanner.List(ctx, k, q, found)
	return next, scanError(ctx, err)
}

// DescribeCollections adds to each listed key of a kind the names and sizes of the key's
// collections.
func (ins *Inspector) DescribeCollections(ctx context.Context, kind string, keys []*quernv1.ListedKey) error {
	k, err := ins.kinds.Find(kind)
	if err != nil || !k.KeepsCollections() {
		return nil //nolint:nilerr // the states may come from another node, which serves the kind
	}
	ctx, err = ins.prepareScan(ctx)
	if err != nil {
		return err
	}
	return scanError(ctx, ins.scanner.Describe(ctx, k, keys))
}

// ListEntries returns one page of a collection of a grain. It fails with UNKNOWN_KIND,
// INVALID_FIELD or STORE_UNAVAILABLE.
func (ins *Inspector) ListEntries(ctx context.Context, kind, key string, q *quernv1.EntryQuery) (*quernv1.EntryPage, error) {
	k, err := ins.kinds.Find(kind)
	if err != nil {
		return nil, err
	}
	ctx, err = ins.prepareToShow(ctx, kind, key)
	if err != nil {
		return nil, err
	}
	page, err := ins.scanner.Entries(ctx, k, key, q)
	return page, scanError(ctx, err)
}

// CompareKeys reports what an import of the same keys would find. It fails with UNKNOWN_KIND, with
// STORE_UNAVAILABLE, or with INVALID_FIELD if an import would reject the epoch.
func (ins *Inspector) CompareKeys(
	ctx context.Context, q *quernv1.TransferServiceCompareRequest,
) (*quernv1.TransferServiceCompareResponse, error) {
	k, err := ins.kinds.Find(q.GetKind())
	if err != nil {
		return nil, err
	}
	now := clock.TimeOfDay(time.Now())
	highest := ins.node.HighestEpoch()
	if err := epochs.CheckExport(q, highest, now); err != nil {
		return nil, err
	}
	ctx, err = ins.prepareToShow(ctx, q.GetKind(), "")
	if err != nil {
		return nil, err
	}
	out, err := ins.scanner.Compare(ctx, k, q, epochs.AfterImport(q.GetEpoch(), highest, now))
	return out, scanError(ctx, err)
}
