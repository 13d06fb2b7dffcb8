package actors

import (
	"context"
	"maps"
	"strings"
	"time"

	"github.com/quern-io/quern/actors/internal/live"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// This file connects the runtime to the query methods of package live.

// FetchNotices calls [Runtime.Notices] on one node.
type FetchNotices = live.Fetch

// windowShare is the ratio of Config.MemoryBudget to the memory of watched queries.
const windowShare = 8

func (r *Runtime) newQueries() *live.Queries {
	cfg := live.QueriesConfig{
		Kinds: &r.catalog, Invoker: r.cfg.Invoker, NewWindow: r.NewWindow,
		MaxBytes: r.cfg.MemoryBudget / windowShare, Now: r.cfg.Now, CPUTime: r.cfg.CPUTime, Log: r.log,
		Processors: r.cfg.Processors,
	}
	cfg.Unstored = make(map[string]bool)
	for _, k := range r.kinds {
		cfg.Unstored[k.kind.Name()] = kind.HasUnstored(k.kind.New())
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Nodes = func() map[string]FetchNotices {
		nodes := map[string]FetchNotices{r.process: r.Notices}
		if r.cfg.OtherNodes != nil {
			maps.Copy(nodes, r.cfg.OtherNodes())
		}
		return nodes
	}
	return live.NewQueries(r.polls, cfg)
}

// attachQuery prepares a call whose turn has returned the run of a query method.
func (s *shard) attachQuery(g *grain, c *call, q kind.Query) {
	read, _ := c.done.(*live.Read)
	_, method, _ := strings.Cut(c.runningMethod(), "/")
	q.Attach(s.rt.queries.Host(g.kind.kind.Name(), g.key, method, read))
	c.plain = false
	g.extras().pins++ // an eviction would make the call start again
	c.pins = append(c.pins, g)
}

// AwaitQueries is like RunUntilIdle for the watchers of query methods. The shards must be idle.
func (r *Runtime) AwaitQueries(ctx context.Context) error { return r.queries.AwaitReplies(ctx) }

// Notices implements PeerService.Notices.
func (r *Runtime) Notices(ctx context.Context, in *quernv1.PeerServiceNoticesRequest) (*quernv1.PeerServiceNoticesResponse, error) {
	if r.life.noWaits.Load() || r.life.stopping.Load() {
		return nil, errStopping
	}
	if in.GetWait() {
		out, err := r.notices.Read(ctx, in)
		if err == nil {
			out.Epochs = r.provenEpochs(ctx)
		}
		return out, err
	}
	before := r.provenEpochs(ctx)
	if !r.durable { // acknowledged writes may not have begun to commit
		var served []*shard
		for i, epoch := range before {
			if epoch != 0 {
				served = append(served, r.shards[i])
			}
		}
		if err := r.commitShards(ctx, served...); err != nil {
			return nil, err
		}
	}
	out, err := r.notices.Read(ctx, in)
	if err == nil {
		out.Epochs = before
	}
	return out, err
}

// provenEpochs returns the epoch of each shard that this node has certainly owned during the call, and 0 for the others.
func (r *Runtime) provenEpochs(ctx context.Context) []uint64 {
	epochs := make([]uint64, len(r.shards))
	var unleased []storage.ShardEpoch
	now := r.cfg.Clock()
	for i, s := range r.shards {
		switch {
		case !s.ownership.isReady():
		case !r.cfg.Leased || (r.leases.Trusts() && s.servedTerm(now) != nil):
			epochs[i] = s.ownership.epoch()
		case r.cfg.Witness != nil:
			unleased = append(unleased, storage.ShardEpoch{Shard: s.id, Epoch: s.ownership.epoch()})
		}
	}
	if len(unleased) == 0 {
		return epochs
	}
	ctx, cancel := context.WithTimeout(ctx, checkEvery)
	defer cancel()
	for i, verdict := range r.cfg.Witness.Confirm(ctx, unleased) {
		if verdict.Status == storage.Done {
			epochs[unleased[i].Shard] = unleased[i].Epoch
		}
	}
	return epochs
}
