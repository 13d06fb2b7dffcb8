package actors

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/scan"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Queries read the records of all shards, like lists; see package scan.

// The default and the highest limits of a page.
const (
	defaultFound   = 100
	defaultChanges = 1000
	maxFound       = 10_000
)

// A query waits up to buildPatience for an index that is being built, so that neither a start nor a rollout
// fails the queries of a small kind.
const (
	buildPatience = 2 * time.Second
	buildPoll     = 10 * time.Millisecond
)

// FindGrains implements KeyService.Find.
func (r *Runtime) FindGrains(ctx context.Context, in *quernv1.KeyServiceFindRequest) (*quernv1.KeyServiceFindResponse, error) {
	k, err := r.queriedKind(ctx, in)
	if err != nil {
		return nil, err
	}
	if in.GetIndex() != "" {
		if err := r.awaitSample(ctx, k); err != nil {
			return nil, err
		}
	}
	in = proto.CloneOf(in)
	in.Limit = cmp.Or(in.GetLimit(), defaultFound)
	end := time.Now().Add(buildPatience)
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < 2*buildPatience { // the caller should learn the cause
		end = time.Now().Add(time.Until(deadline) / 2)
	}
	for pause := buildPoll; ; pause *= 2 {
		reads, err := r.prepareScan(ctx)
		if err != nil {
			return nil, err
		}
		out, building, err := r.scanner.Find(reads, k, in)
		if !building || time.Now().After(end) {
			return out, scanError(ctx, err)
		}
		timer := time.NewTimer(min(pause, max(time.Until(end), buildPoll)))
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return nil, ctx.Err()
		}
	}
}

// ListChanges implements KeyService.Changes.
func (r *Runtime) ListChanges(ctx context.Context, in *quernv1.KeyServiceChangesRequest) (*quernv1.KeyServiceChangesResponse, error) {
	k, err := r.queriedKind(ctx, in)
	if err != nil {
		return nil, err
	}
	in = proto.CloneOf(in)
	in.Limit = cmp.Or(in.GetLimit(), defaultChanges)
	if ctx, err = r.prepareScan(ctx); err != nil {
		return nil, err
	}
	out, err := r.scanner.Changes(ctx, k, in)
	return out, scanError(ctx, err)
}

// Progress sums up how far the indexes and the migration of a kind are complete.
type Progress = scan.Progress

// Passes returns the durable progress of the passes over a kind's grains, in all shards of the store.
func (r *Runtime) Passes(ctx context.Context, name string) (*Progress, error) {
	k, err := r.indexerOf(name)
	if err != nil {
		return nil, err
	}
	if ctx, err = r.prepareScan(ctx); err != nil {
		return nil, err
	}
	p, err := r.scanner.Progress(ctx, k)
	return p, scanError(ctx, err)
}

// HasIndexes reports whether any kind declares an index or tracks its changes.
func (r *Runtime) HasIndexes() bool {
	for i := range r.kinds {
		if k := r.kinds[i].indexer; k != nil && len(k.Indexes()) > 0 {
			return true
		}
	}
	return false
}

// queryRequest is a request of KeyService.Find or KeyService.Changes.
type queryRequest interface {
	GetKind() string
	GetLimit() uint32
	GetBinary() bool
	GetStateVersions() []uint32
}

// queriedKind checks the kind and the limit of a query, and that its caller can read the states.
func (r *Runtime) queriedKind(ctx context.Context, in queryRequest) (kind.Indexer, error) {
	if in.GetLimit() > maxFound {
		return nil, failure.New(failure.InvalidField, "the page is too large: %d grains, limit %d", in.GetLimit(), maxFound)
	}
	k, err := r.indexerOf(in.GetKind())
	if err != nil {
		return nil, err
	}
	return k, r.checkReadable(ctx, k, in)
}
