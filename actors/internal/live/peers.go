package live

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file fetches the notices of all nodes, including this one.

const (
	// collectTimeout is how long a run waits for a node's notices, before it reads that node's shards afresh.
	collectTimeout = time.Second
	// followEvery separates the starts of two requests that wait for notices, and failurePause follows one that has failed.
	followEvery  = 5 * time.Millisecond
	failurePause = 500 * time.Millisecond
)

// Fetch calls PeerService.Notices on one node.
type Fetch = func(context.Context, *quernv1.PeerServiceNoticesRequest) (*quernv1.PeerServiceNoticesResponse, error)

// peer is a node whose notices this node follows. Queries.mu guards the fields below stop.
type peer struct {
	fetch Fetch
	stop  context.CancelFunc

	ring, next uint64
	epochs     []uint64 // from the latest response
	failing    bool     // the latest request has failed
}

// updatePeers follows exactly the current nodes, or none if no kind is watched. qs.mu must be held.
func (qs *Queries) updatePeers() {
	var nodes map[string]Fetch
	if len(qs.kinds) > 0 && qs.ctx.Err() == nil {
		nodes = qs.cfg.Nodes()
	}
	for name, p := range qs.peers {
		if nodes[name] == nil {
			p.stop()
			delete(qs.peers, name)
		}
	}
	for name, fetch := range nodes {
		if qs.peers[name] != nil {
			continue
		}
		ctx, stop := context.WithCancel(qs.ctx)
		p := &peer{fetch: fetch, stop: stop, epochs: make([]uint64, len(qs.hub.tables))}
		qs.peers[name] = p
		qs.goroutines.Go(func() { qs.follow(ctx, p) })
	}
}

// follow delivers a node's notices as they arise. After a request that has waited, it makes the next one at once, because
// a pause would wake an idle process a second time for each commit.
func (qs *Queries) follow(ctx context.Context, p *peer) {
	for pause := followEvery; wake.After(pause, ctx.Done()); {
		began := time.Now()
		if qs.fetch(ctx, p, true) == nil {
			pause = failurePause
		} else {
			pause = followEvery - time.Since(began)
		}
	}
}

// fetch delivers a node's new notices, and returns the node's epochs. It returns nil if the request fails.
func (qs *Queries) fetch(ctx context.Context, p *peer, wait bool) []uint64 {
	qs.mu.Lock()
	in := &quernv1.PeerServiceNoticesRequest{Kinds: slices.Collect(maps.Keys(qs.kinds)), Ring: p.ring, After: p.next, Wait: wait}
	qs.mu.Unlock()
	out, err := p.fetch(ctx, in)
	qs.mu.Lock()
	defer qs.mu.Unlock()
	p.failing = err != nil || len(out.GetEpochs()) != len(p.epochs)
	if p.failing {
		return nil
	}
	commits := out.GetCommits()
	if out.GetRing() != p.ring {
		p.ring, p.next = out.GetRing(), 0
	}
	if unseen := out.GetNext() - min(p.next, out.GetNext()); unseen < uint64(len(commits)) { // another request has overlapped
		commits = commits[len(commits)-int(unseen):]
	}
	p.next = max(p.next, out.GetNext())
	complete := qs.deliver(commits) && !out.GetGap()

	// A new epoch covers crashes, moves, unclear commits and restores alike.
	var lost []uint32
	for shard, epoch := range out.GetEpochs() {
		if epoch != p.epochs[shard] || (epoch != 0 && !complete) {
			lost = append(lost, uint32(shard))
		}
	}
	p.epochs = out.GetEpochs()
	qs.reset(lost, anyKind, qs.wakeReaders)
	return p.epochs
}

// deliver passes notices to their sources, and reports whether all were well-formed. qs.mu must be held.
func (qs *Queries) deliver(commits [][]byte) bool {
	marked := make(map[string][]uint32) // the shards in which the indexes of a kind may be built or removed
	for _, encoded := range commits {
		for len(encoded) > 0 {
			n, rest, ok := cutNotice(encoded)
			if !ok || n.shard >= uint32(len(qs.hub.tables)) {
				return false
			}
			encoded = rest
			if n.key[0] == record.TableMarker {
				name, _, _ := record.CutName(n.key[1:])
				marked[string(name)] = append(marked[string(name)], n.shard)
			} else {
				qs.route(n)
			}
		}
	}
	for name, shards := range marked {
		qs.reset(shards, name, qs.wakeReaders)
	}
	return true
}

// collect delivers the notices of all commits that have begun before the call.
func (qs *Queries) collect(ctx context.Context) error { return qs.collectSince(ctx, qs.clock.Add(1)) }

// collectSince is like collect for an earlier reading of qs.clock. Concurrent calls share their requests. It fails only if
// ctx ends: a shard for which no node answers counts as changed.
func (qs *Queries) collectSince(ctx context.Context, since uint64) error {
	if qs.collected.Load() > since {
		return nil
	}
	select {
	case qs.collecting <- struct{}{}:
		defer func() { <-qs.collecting }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if qs.collected.Load() > since {
		return nil
	}
	began := qs.clock.Add(1)
	qs.mu.Lock()
	qs.updatePeers()
	peers := qs.workingPeers()
	qs.mu.Unlock()

	shared, cancel := context.WithTimeout(qs.ctx, collectTimeout)
	defer cancel()
	epochs := make([][]uint64, len(peers))
	var all sync.WaitGroup
	for i, p := range peers {
		if i == len(peers)-1 {
			epochs[i] = qs.fetch(shared, p, false)
		} else {
			all.Go(func() { epochs[i] = qs.fetch(shared, p, false) })
		}
	}
	all.Wait()

	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.reset(qs.unowned(epochs), anyKind, func(*source) {}) // waking the readers would make each run cause another
	qs.collected.Store(began)
	return nil
}

func (qs *Queries) workingPeers() []*peer {
	return slices.DeleteFunc(slices.Collect(maps.Values(qs.peers)), func(p *peer) bool { return p.failing })
}

// unowned returns the shards that have no epoch in any of the lists, some of which may be nil.
func (qs *Queries) unowned(epochs [][]uint64) (shards []uint32) {
	for shard := range qs.hub.tables {
		if !slices.ContainsFunc(epochs, func(of []uint64) bool { return of != nil && of[shard] != 0 }) {
			shards = append(shards, uint32(shard))
		}
	}
	return shards
}

// pollUnowned wakes the readers of the shards from which no notices arrive. qs.mu must be held.
func (qs *Queries) pollUnowned() {
	var epochs [][]uint64
	for _, p := range qs.workingPeers() {
		epochs = append(epochs, p.epochs)
	}
	qs.reset(qs.unowned(epochs), anyKind, qs.wakeReaders)
}
