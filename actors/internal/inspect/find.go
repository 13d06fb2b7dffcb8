package inspect

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// The default and the highest limits of a page.
const (
	defaultFound   = 100
	defaultChanges = 1000
	maxFound       = 10_000
)

// A query waits up to buildTimeout for an index that is being built, so that neither a start nor a rollout
// fails the queries of a small kind.
const (
	buildTimeout = 2 * time.Second
	buildPoll    = 10 * time.Millisecond
)

// FindGrains implements KeyService.Find. The states share memory with the store; see [query.Scanner.Find].
func (ins *Inspector) FindGrains(
	ctx context.Context, in *quernv1.KeyServiceFindRequest,
) (*quernv1.KeyServiceFindResponse, error) {
	k, err := ins.queriedKind(ctx, in)
	if err != nil {
		return nil, err
	}
	if in.GetLimit() == 0 {
		in = proto.CloneOf(in)
		in.Limit = defaultFound
	}
	var out *quernv1.KeyServiceFindResponse
	err = ins.query(ctx, k, in.GetIndex(), func(reads context.Context) (building bool, err error) {
		out, building, err = ins.scanner.Find(reads, k, in)
		return building, err
	})
	return out, explainTooNew(err, k, in)
}

// TotalGrains implements KeyService.Total.
func (ins *Inspector) TotalGrains(
	ctx context.Context, in *quernv1.KeyServiceTotalRequest,
) (*quernv1.KeyServiceTotalResponse, error) {
	k, err := ins.queriedKind(ctx, &quernv1.KeyServiceFindRequest{Kind: in.GetKind(), StateVersions: in.GetStateVersions()})
	if err != nil {
		return nil, err
	}
	var out *quernv1.KeyServiceTotalResponse
	err = ins.query(ctx, k, in.GetIndex(), func(reads context.Context) (building bool, err error) {
		out, building, err = ins.scanner.Total(reads, k, in)
		return building, err
	})
	return out, err
}

// query runs the scan of an index, and repeats it for a while if it reports that the index is being built.
func (ins *Inspector) query(
	ctx context.Context, k kind.Indexer, index string, read func(reads context.Context) (building bool, err error),
) error {
	if index != "" {
		if err := ins.node.AwaitRebuilds(ctx, k); err != nil {
			return scanError(ctx, err)
		}
	}
	end := time.Now().Add(buildTimeout)
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < 2*buildTimeout { // the caller should learn the cause
		end = time.Now().Add(time.Until(deadline) / 2)
	}
	reading := query.Reading{
		Kind: k.Name(), Indexed: index != "",
		CatchUp: func(ctx context.Context) (context.Context, error) { return ins.prepareToShow(ctx, k.Name(), "") },
		Read:    read,
	}
	pauses := backoff.New(buildPoll, buildTimeout)
	for {
		building, err := ins.scanner.Read(ctx, reading)
		if !building || time.Now().After(end) {
			return scanError(ctx, err)
		}
		if !wake.After(min(pauses.Next(), max(time.Until(end), buildPoll)), ctx.Done()) {
			return ctx.Err()
		}
	}
}

// ListChanges implements KeyService.Changes.
func (ins *Inspector) ListChanges(
	ctx context.Context, in *quernv1.KeyServiceChangesRequest,
) (*quernv1.KeyServiceChangesResponse, error) {
	k, err := ins.queriedKind(ctx, in)
	if err != nil {
		return nil, err
	}
	in = proto.CloneOf(in)
	in.Limit = cmp.Or(in.GetLimit(), defaultChanges)
	ctx, err = ins.prepareToShow(ctx, k.Name(), "")
	if err != nil {
		return nil, err
	}
	out, err := ins.scanner.Changes(ctx, k, in)
	return out, scanError(ctx, err)
}

// Passes returns the durable progress of the passes over a kind's grains, in all shards of the store.
func (ins *Inspector) Passes(ctx context.Context, name string) (*query.Progress, error) {
	k, err := ins.kinds.Indexer(name)
	if err != nil {
		return nil, err
	}
	ctx, err = ins.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	p, err := ins.scanner.Progress(ctx, k)
	return p, scanError(ctx, err)
}

// ChangedIndexes returns the indexes of a kind whose functions disagree with the entries of a sample of grains.
func (ins *Inspector) ChangedIndexes(ctx context.Context, k kind.Indexer) ([]string, error) {
	ctx, err := ins.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	return ins.scanner.ChangedIndexes(ctx, k)
}

// Misindexed is like [query.Scanner.Misindexed].
func (ins *Inspector) Misindexed(ctx context.Context, k kind.Indexer, states []storage.Record) (key string, compared bool) {
	return ins.scanner.Misindexed(ctx, k, states)
}

// KeptIndexes is like [query.Scanner.KeptIndexes].
func (ins *Inspector) KeptIndexes(ctx context.Context, k kind.Indexer) (map[kind.Index]uint32, error) {
	ctx, err := ins.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	return ins.scanner.KeptIndexes(ctx, k)
}

// queryRequest is a request of KeyService.Find or KeyService.Changes.
type queryRequest interface {
	GetKind() string
	GetLimit() uint32
	GetBinary() bool
	GetStateVersions() []uint32
}

// queriedKind checks the kind and the limit of a query, and that its caller can read the states.
func (ins *Inspector) queriedKind(ctx context.Context, in queryRequest) (kind.Indexer, error) {
	if in.GetLimit() > maxFound {
		return nil, failure.New(failure.InvalidField, "the page is too large: %d grains, limit %d", in.GetLimit(), maxFound)
	}
	k, err := ins.kinds.Indexer(in.GetKind())
	if err != nil {
		return nil, err
	}
	return k, ins.checkReadable(ctx, k, in)
}
