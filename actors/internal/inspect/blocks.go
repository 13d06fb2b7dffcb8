package inspect

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// ListBlocks implements MaintenanceService.ListBlocks.
func (ins *Inspector) ListBlocks(ctx context.Context) (*quernv1.MaintenanceServiceListBlocksResponse, error) {
	ctx, err := ins.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	limited, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	records, err := ins.scanner.ReadEverywhere(limited, []byte{record.TableBlocks})
	if err != nil {
		return nil, scanError(ctx, err)
	}
	found := make(map[record.Block]*quernv1.ListedBlock)
	for shard, value := range records {
		if value == nil {
			continue
		}
		stored, err := record.DecodeBlocks(value)
		if err != nil {
			return nil, failure.Wrap(err, failure.Internal, "the record of the blocks of shard %d is damaged; see quern top", shard)
		}
		delete(stored, record.ReadOnly)
		delete(stored, record.Unknown)
		for b, since := range stored {
			listed := found[b]
			if listed == nil {
				listed = &quernv1.ListedBlock{Kind: ins.kinds.CurrentName(b.Kind), Key: b.Key, Method: b.Method, SinceMs: since}
				if b.Key == "" {
					listed.MissingShards = ins.shards
				}
				found[b] = listed
			}
			listed.SinceMs = min(listed.GetSinceMs(), since)
			if b.Key == "" {
				listed.MissingShards--
			}
		}
	}
	sorted := slices.SortedFunc(maps.Values(found), func(a, b *quernv1.ListedBlock) int {
		return cmp.Or(cmp.Compare(a.GetKind(), b.GetKind()), cmp.Compare(a.GetKey(), b.GetKey()), cmp.Compare(a.GetMethod(), b.GetMethod()))
	})
	return &quernv1.MaintenanceServiceListBlocksResponse{Blocks: sorted}, nil
}
