package query

import (
	"bytes"
	"context"

	"github.com/quern-io/quern/actors/internal/record"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// A query reads a little from every shard. It offers all its reads to the owner of the first shard, which
// runs those of its own shards, and then offers the rest to the next owner.

// offeredBytes limits the keys of one request.
const offeredBytes = 256 << 10

// Survey implements storage.Surveyor.
func (r OwnerReader) Survey(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) error {
	var pending []int
	for i := range probes {
		if p := &probes[i]; p.Limit == 0 || bytes.Compare(p.From, p.To) < 0 {
			pending = append(pending, i)
		}
	}
	for len(pending) > 0 {
		first, rest := pending[0], pending[1:]
		in := requestOf(&probes[first])
		for n, size := 0, 0; n < len(rest) && size < offeredBytes; n++ {
			p := &probes[rest[n]]
			in.Others = append(in.Others, requestOf(p))
			size += len(p.From) + len(p.To) + record.Overhead
		}
		out, err := r.ask(ctx, in)
		if err != nil {
			return err
		}
		if truncated(in, out) { // the records are large, so they take several requests
			single := struct{ storage.Reader }{r}
			err := storage.Survey(ctx, single, probes[first:first+1], func(_ int, key, value []byte) { found(first, key, value) })
			if err != nil {
				return err
			}
		} else {
			report(first, &probes[first], out, found)
		}
		pending = pending[:0]
		for n, i := range rest {
			if other, ran := out.GetOthers()[uint32(n)]; ran {
				report(i, &probes[i], other, found)
			} else {
				pending = append(pending, i)
			}
		}
	}
	return nil
}

func requestOf(p *storage.Probe) *quernv1.PeerServiceReadRequest {
	if p.Limit == 0 {
		return &quernv1.PeerServiceReadRequest{Shard: p.Shard, Keys: [][]byte{p.From}}
	}
	return &quernv1.PeerServiceReadRequest{Shard: p.Shard, From: p.From, To: p.To, Limit: uint32(p.Limit), Backward: p.Backward}
}

// truncated reports whether a response has been cut short because of its size.
func truncated(in *quernv1.PeerServiceReadRequest, out *quernv1.PeerServiceReadResponse) bool {
	return out.GetMore() && len(out.GetRecords()) < max(len(in.GetKeys()), int(in.GetLimit()))
}

// report passes on the records that a probe has found.
func report(i int, p *storage.Probe, out *quernv1.PeerServiceReadResponse, found func(probe int, key, value []byte)) {
	for _, copied := range out.GetRecords() {
		switch {
		case copied.GetDeleted():
		case p.Limit == 0:
			found(i, p.From, copied.GetValue())
		case p.Values:
			found(i, copied.GetKey(), copied.GetValue())
		default:
			found(i, copied.GetKey(), nil)
		}
	}
}
