package contents

import (
	"cmp"
	"context"
	"slices"
	"strings"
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
func (s *Service) ExportKeys(ctx context.Context, in *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error) {
	if err := checkPage(in.GetPrefix(), in.GetLimit(), maxExport); err != nil {
		return nil, err
	}
	in.Limit = cmp.Or(in.GetLimit(), defaultPage)
	began := s.cfg.Now().UnixMilli()
	out, err := s.cfg.Runtime.ExportKeys(ctx, in)
	if err == nil && in.GetKeysOnly() { // such a call is not in the audit trail
		for i, one := range out.GetKeys() {
			out.Keys[i] = &quernv1.KeyRecord{Key: one.GetKey()}
		}
	}
	if err == nil {
		out.BeganAtMs, out.EndedAtMs = began, s.cfg.Now().UnixMilli()
		out.Epoch, out.StoreId = s.highestEpoch(), slices.Clone(s.cfg.Store.ClusterID[:])
		out.StoreCopy, _ = s.cfg.StoreCopy() // an export must also work on a full disk
	}
	return out, err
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
func (s *Service) highestEpoch() uint64 {
	highest := s.cfg.Runtime.HighestEpoch()
	if s.cfg.View != nil {
		view := s.cfg.View()
		for shard := range s.cfg.Store.Shards {
			if _, epoch, ok := view.Owner(shard); ok {
				highest = max(highest, epoch)
			}
		}
	}
	return highest
}

// CompareKeys reports what an import of the given keys would find, without importing the keys.
// CompareKeys fails with UNKNOWN_KIND if any running node does not serve the kind.
func (s *Service) CompareKeys(ctx context.Context, in *quernv1.TransferServiceCompareRequest) (*quernv1.TransferServiceCompareResponse, error) {
	if len(in.GetKeys()) > MaxPage {
		return nil, failure.New(failure.InvalidField, "too many keys: %d, limit %d", len(in.GetKeys()), MaxPage)
	}
	out, err := s.compareWhole(ctx, in)
	if err != nil {
		return nil, err
	}
	out.Epoch, out.StoreId = s.highestEpoch(), slices.Clone(s.cfg.Store.ClusterID[:])
	if s.cfg.View == nil || !slices.Contains(s.cfg.Kinds, in.GetKind()) {
		return out, nil
	}
	for _, m := range s.cfg.View().Members {
		if m.Passing && !slices.Contains(strings.Split(m.Kinds, ","), in.GetKind()) {
			return nil, failure.New(failure.UnknownKind, "node %s does not serve kind %s, although other nodes do", m.Name, in.GetKind())
		}
	}
	return out, nil
}

// compareWhole compares keys. A large state is uploaded in several requests. In that case
// compareWhole stores each chunk, and compares the whole state when the last chunk arrives.
func (s *Service) compareWhole(ctx context.Context, in *quernv1.TransferServiceCompareRequest) (*quernv1.TransferServiceCompareResponse, error) {
	if in.GetUploadId() == "" {
		return s.cfg.Runtime.CompareKeys(ctx, in)
	}
	if len(in.GetKeys()) != 1 || len(in.GetUploadId()) > maxUploadID {
		return nil, failure.New(failure.InvalidField, "an upload must have exactly one key and an ID of at most %d bytes", maxUploadID)
	}
	chunk := in.GetKeys()[0]
	state := s.uploads.add(in.GetUploadId(), int(in.GetUploadOffset()), chunk.GetState(), chunk.GetMore())
	whole := &quernv1.TransferServiceCompareRequest{
		Kind: in.GetKind(), Epoch: in.GetEpoch(), AtMs: in.GetAtMs(), AllowFutureEpoch: in.GetAllowFutureEpoch(),
		StatesOnly: in.GetStatesOnly(),
	}
	if state != nil && !chunk.GetMore() {
		whole.Keys = []*quernv1.KeyRecord{kind.WithUpload(chunk, state)}
	}
	out, err := s.cfg.Runtime.CompareKeys(ctx, whole)
	if err != nil {
		return nil, err
	}
	out.Uploaded = uint32(len(state))
	return out, nil
}
