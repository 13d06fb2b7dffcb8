package node

import (
	"context"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// maxExport is the maximum number of keys on a page of an export. The limit is high because
// producing each page scans every shard several times.
const maxExport = 50_000

// ExportKeys returns one page of stored keys and their data. It returns the same errors as
// ListKeys.
func (n *Node) ExportKeys(ctx context.Context, in *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	if err := checkPage(in.GetPrefix(), in.GetLimit(), maxExport); err != nil {
		return nil, err
	}
	if in.GetLimit() == 0 {
		in.Limit = defaultPage
	}
	began := n.grainTime().UnixMilli()
	out, err := n.runtime.ExportKeys(ctx, in)
	if err == nil {
		out.BeganAtMs, out.EndedAtMs = began, n.grainTime().UnixMilli()
		out.Epoch, out.StoreId = n.highestEpoch(), slices.Clone(n.info.ClusterID[:])
		out.StoreCopy, _ = n.backupSource() // an export must also work on a full disk
	}
	return out, err
}

// grainTime returns the current time on the clock that grains and their messages use.
func (n *Node) grainTime() time.Time {
	if n.env.Now != nil {
		return n.env.Now()
	}
	return time.Now()
}

// checkPage validates the prefix and the limit of a request for a page of keys.
func checkPage(prefix string, limit, most uint32) error {
	switch {
	case !utf8.ValidString(prefix) || len(prefix) > keyspace.MaxKeyBytes:
		return failure.New(failure.InvalidField, "invalid prefix: must be valid UTF-8 of at most %d bytes", keyspace.MaxKeyBytes)
	case limit > most:
		return failure.New(failure.InvalidField, "page limit too large: %d, maximum %d", limit, most)
	default:
		return nil
	}
}

// highestEpoch returns the highest epoch of any shard that this node knows of.
func (n *Node) highestEpoch() uint64 {
	highest := n.runtime.HighestEpoch()
	if n.member != nil {
		view := n.member.seen()
		for shard := range n.info.Shards {
			if _, epoch, ok := view.Owner(shard); ok {
				highest = max(highest, epoch)
			}
		}
	}
	return highest
}

// CompareKeys reports what an import of the given keys would find, without importing the keys.
// CompareKeys fails with UNKNOWN_KIND if any running node does not serve the kind.
func (n *Node) CompareKeys(ctx context.Context, in *quernv1.TransferServiceCompareRequest) (*quernv1.TransferServiceCompareResponse, error) {
	if len(in.GetKeys()) > MaxPage {
		return nil, failure.New(failure.InvalidField, "too many keys: %d, limit %d", len(in.GetKeys()), MaxPage)
	}
	out, err := n.compareWhole(ctx, in)
	if err != nil {
		return nil, err
	}
	out.Epoch, out.StoreId = n.highestEpoch(), slices.Clone(n.info.ClusterID[:])
	if n.member == nil || !slices.Contains(n.cfg.kindNames(), in.GetKind()) {
		return out, nil
	}
	for _, m := range n.member.seen().Members {
		if m.Passing && !slices.Contains(strings.Split(m.Kinds, ","), in.GetKind()) {
			return nil, failure.New(failure.UnknownKind, "node %s does not serve kind %s, although other nodes do", m.Name, in.GetKind())
		}
	}
	return out, nil
}

// compareWhole compares keys. A large state is uploaded in several requests. In that case
// compareWhole stores each part, and compares the whole state when the last part arrives.
func (n *Node) compareWhole(ctx context.Context, in *quernv1.TransferServiceCompareRequest) (*quernv1.TransferServiceCompareResponse, error) {
	if in.GetUploadId() == "" {
		return n.runtime.CompareKeys(ctx, in)
	}
	if len(in.GetKeys()) != 1 || len(in.GetUploadId()) > maxUploadID {
		return nil, failure.New(failure.InvalidField, "an upload must have exactly one key and an ID of at most %d bytes", maxUploadID)
	}
	part := in.GetKeys()[0]
	state := n.uploads.add(in.GetUploadId(), int(in.GetUploadOffset()), part.GetState(), part.GetMore())
	whole := &quernv1.TransferServiceCompareRequest{Kind: in.GetKind(), Epoch: in.GetEpoch(), AtMs: in.GetAtMs()}
	if state != nil && !part.GetMore() {
		whole.Keys = []*quernv1.KeyRecord{kind.WithUpload(part, state)}
	}
	out, err := n.runtime.CompareKeys(ctx, whole)
	if err != nil {
		return nil, err
	}
	out.Uploaded = uint32(len(state))
	return out, nil
}
