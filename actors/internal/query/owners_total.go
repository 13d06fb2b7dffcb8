package query

import (
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// Tally is like [query.Tally.Scan], but the owners of the shards add up their entries.
func (r OwnerReader) Tally(ctx context.Context, t *Tally, shards []uint32) error {
	pending := slices.Clone(shards)
	for len(pending) > 0 {
		in := &quernv1.PeerServiceReadRequest{Shard: pending[0], Total: t.Request()}
		for _, shard := range pending[1:] {
			in.Others = append(in.Others, &quernv1.PeerServiceReadRequest{Shard: shard})
		}
		out, err := r.ask(ctx, in)
		if err != nil {
			return err
		}
		covered := out.GetTotal().GetShards()
		if !slices.Contains(covered, pending[0]) {
			return failure.New(failure.IndexNotReady, "the owner of shard %d runs a release without totals; upgrade it",
				pending[0]).After(time.Second)
		}
		if err := t.Merge(out.GetTotal()); err != nil {
			return err
		}
		pending = slices.DeleteFunc(pending, func(shard uint32) bool { return slices.Contains(covered, shard) })
	}
	return nil
}

// answerTotal is Answer for a request that has a total.
func answerTotal(ctx context.Context, store storage.Reader, in *quernv1.PeerServiceReadRequest,
	serves func(shard uint32) bool,
) (*quernv1.PeerServiceReadResponse, error) {
	shards := []uint32{in.GetShard()}
	for _, other := range in.GetOthers() {
		if serves(other.GetShard()) {
			shards = append(shards, other.GetShard())
		}
	}
	total, err := Partial(ctx, store, in.GetTotal(), shards)
	if err != nil {
		return nil, err
	}
	return &quernv1.PeerServiceReadResponse{Total: total}, nil
}
