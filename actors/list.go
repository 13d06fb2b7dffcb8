package actors

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/scan"
	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// KeyQuery asks for one page of the keys of a kind.
type KeyQuery = scan.Query

// ListKeys calls the given function for each key of a page, in byte order. It returns the cursor of
// the next page, which is empty after the last page. value is the reply to q.Get, or nil if q.Get
// is nil or the state cannot be read.
func (r *Runtime) ListKeys(ctx context.Context, q *KeyQuery, found func(key string, value proto.Message)) (next string, err error) {
	k, err := r.scanKind(q.Kind)
	if err != nil {
		return "", err
	}
	ctx, err = r.prepareScan(ctx)
	if err != nil {
		return "", err
	}
	next, err = r.scanner.List(ctx, k, q, found)
	return next, scanError(ctx, err)
}

// DescribeCollections adds to each listed key of a kind the names and sizes of the key's
// collections.
func (r *Runtime) DescribeCollections(ctx context.Context, kind string, keys []*quernv1.ListedKey) error {
	k, err := r.scanKind(kind)
	if err != nil || !k.KeepsCollections() {
		return nil //nolint:nilerr // the states may come from another node, which serves the kind
	}
	ctx, err = r.prepareScan(ctx)
	if err != nil {
		return err
	}
	return scanError(ctx, r.scanner.Describe(ctx, k, keys))
}

// ListEntries returns one page of a collection of a grain. It fails with UNKNOWN_KIND,
// INVALID_FIELD or STORE_UNAVAILABLE.
func (r *Runtime) ListEntries(ctx context.Context, kind, key string, q *quernv1.EntryQuery) (*quernv1.EntryPage, error) {
	k, err := r.scanKind(kind)
	if err != nil {
		return nil, err
	}
	ctx, err = r.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	page, err := r.scanner.Entries(ctx, k, key, q)
	return page, scanError(ctx, err)
}

// HasCollections reports whether any grain in a store has a table or a feed.
func HasCollections(ctx context.Context, store storage.Store) (bool, error) {
	return scan.HasCollections(ctx, store, store.Info().Shards)
}

// ExportKeys returns one page of an export, without the epoch. It fails with UNKNOWN_KIND,
// INVALID_FIELD, CONDITION_FAILED or STORE_UNAVAILABLE.
func (r *Runtime) ExportKeys(ctx context.Context, q *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	ctx, err := r.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	out, err := r.scanner.Export(ctx, q)
	// The ID that a handler sees depends on the store in which its message was sent.
	store := r.store.Info().ClusterID
	for _, key := range out.GetKeys() {
		for _, m := range key.GetMessages() {
			if len(m.GetStoreId()) == 0 && m.GetTask() == nil {
				m.StoreId = store[:]
			}
		}
	}
	return out, scanError(ctx, err)
}

// HighestEpoch returns the highest epoch of this node's shards.
func (r *Runtime) HighestEpoch() (highest uint64) {
	for _, s := range r.shards {
		highest = max(highest, s.ownership.epoch())
	}
	return highest
}

func (r *Runtime) newScanner(shards int) *scan.Scanner {
	_, shared := r.store.(storage.Witness)
	s := &scan.Scanner{
		Records: r.store, Shards: shards, Store: r.store.Info().ClusterID, Remote: shared, Exclusive: r.store.Info().Exclusive,
		FindKind: r.scanKind, Load: r.loadGrain, Resolve: r.resolveHold, Now: r.cfg.Now, DecodeTimeout: lostAfter, Log: r.log,
	}
	if r.scattered() {
		s.Records, s.Remote = atOwners{r}, true
	}
	return s
}

// scanKind returns the kind that has the given name or alias, or an UNKNOWN_KIND error.
func (r *Runtime) scanKind(name string) (scan.Kind, error) {
	index := r.kindOf(name)
	if index < 0 {
		return scan.Kind{}, r.unknownKind(name)
	}
	return scan.Kind{Kind: r.kinds[index].kind, UserCode: r.kinds[index].userCode}, nil
}

// prepareScan waits until a scan will see every write that has been acknowledged, and returns the
// context for the scan's reads. No wait is needed with a durable store, unless it reads from a replica.
// Nor is a wait needed if the records are read from the shards' owners, because an owner commits
// before it responds. The reads report nothing that a failover could undo.
func (r *Runtime) prepareScan(ctx context.Context) (context.Context, error) {
	switch replica, lags := r.store.(storage.Lagging); {
	case r.life.stopping.Load():
		return nil, errStopping
	case lags:
		caughtUp, err := replica.CatchUp(ctx)
		return caughtUp, scanError(ctx, err)
	case r.gated || r.scattered():
		return storage.Settled(ctx), nil
	default:
		return ctx, r.commitShards(ctx, r.shards...)
	}
}

// scanError returns the error to report for a scan that returned err. A scan whose context has
// ended fails even if err is nil, because the scan may have skipped values.
func scanError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if _, ok := err.(*failure.Error); ok || err == nil {
		return err
	}
	return unreadable(err)
}
