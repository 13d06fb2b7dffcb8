package routing

import (
	"context"
	"encoding/binary"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// While the view is stale, the router polls askAtOnce other nodes every askEvery, with a timeout of
// askTimeout. Each node passes on the owners that it has learned, so the number of cycles until all
// nodes know an owner grows only with the logarithm of the number of nodes.
const (
	askAtOnce  = 3
	askEvery   = 500 * time.Millisecond
	askTimeout = 450 * time.Millisecond
)

// Routes implements ClusterService. It returns the owners of all shards, as far as this node knows
// the owners.
func (r *Router) Routes(_ context.Context, version uint64) (*quernv1.ClusterServiceRoutesResponse, error) {
	out := &quernv1.ClusterServiceRoutesResponse{ShardsTotal: r.shards}
	for _, m := range r.cfg.View().Members() {
		out.Members = append(out.Members, &quernv1.ClusterMember{Node: m.Node, Addr: m.Addr, Http: m.HTTP, State: m.State})
	}
	for shard := range r.shards {
		if o := r.owner(shard); o.Node != "" {
			out.Routes = append(out.Routes, &quernv1.ShardRoute{Shard: shard, Node: o.Node, Epoch: o.Epoch})
		}
	}
	return WithVersion(out, version), nil
}

// owner returns a shard's owner. If this node serves the shard, the result is this node, unless
// the table has an owner with a higher epoch.
func (r *Router) owner(shard uint32) Owner {
	o := r.table.at(shard).owner
	if epoch, ok := r.local.Serving(shard); ok && epoch >= o.Epoch {
		return Owner{Node: r.self, Epoch: epoch}
	}
	return o
}

// Owner returns a shard's owner, or false if the owner is unknown.
func (r *Router) Owner(shard uint32) (Owner, bool) {
	o := r.owner(shard)
	if o.Node == r.self {
		for _, m := range r.cfg.View().Members() {
			if m.Node == r.self {
				o.Addr = m.Addr
			}
		}
	}
	return o, o.Node != ""
}

// WithVersion sets the version of a routing table and returns the table. If the caller already has
// that version, as given by the argument named "known", WithVersion instead returns a short
// response that marks the table as unchanged.
func WithVersion(table *quernv1.ClusterServiceRoutesResponse, known uint64) *quernv1.ClusterServiceRoutesResponse {
	h := fnv.New64a()
	var number [8]byte
	add := func(n uint64) { _, _ = h.Write(binary.LittleEndian.AppendUint64(number[:0], n)) }
	text := func(s string) {
		add(uint64(len(s)))
		_, _ = io.WriteString(h, s)
	}
	add(uint64(table.GetShardsTotal()))
	for _, m := range table.GetMembers() {
		text(m.GetNode())
		text(m.GetAddr())
		text(m.GetHttp())
		text(m.GetState())
	}
	for _, o := range table.GetRoutes() {
		add(uint64(o.GetShard()))
		text(o.GetNode())
		add(o.GetEpoch())
	}
	table.Version = max(h.Sum64(), 1)
	if table.GetVersion() == known {
		return &quernv1.ClusterServiceRoutesResponse{Version: known, Unchanged: true}
	}
	return table
}

// askPeers polls the other nodes for their tables while the authority is unreachable. While the
// authority is reachable, askPeers instead settles disputes between the table and the view.
func (r *Router) askPeers() {
	ticker := time.NewTicker(askEvery)
	defer ticker.Stop()
	versions := make(map[string]uint64) // by address
	var (
		disputed disputes
		probes   sync.WaitGroup
		turns    rota
	)
	defer probes.Wait()
	for {
		select {
		case <-ticker.C:
		case <-r.ctx.Done():
			return
		}
		v := r.cfg.View()
		if v.Fresh() {
			clear(versions)
			disputed = r.settle(v, disputed, &probes)
			turns = nil
			r.unanswered.Store(0)
			continue
		}
		if r.ask(turns.next(v, r.self), versions) {
			r.unanswered.Store(0)
		} else {
			r.unanswered.Add(1)
		}
	}
}

// isolatedAfter is the number of unanswered polls after which a node is isolated.
const isolatedAfter = 2

// Isolated reports whether this node lacks a shard, and reaches neither the authority nor another node. It does
// not block.
func (r *Router) Isolated() bool {
	if r.unanswered.Load() < isolatedAfter {
		return false
	}
	for shard := range r.shards {
		if !r.Serving(shard) {
			return true
		}
	}
	return false
}

// A rota holds the members that have not been polled yet in the current cycle, in random order.
// Polling in cycles ensures that a node finds the few members that it can reach in a partition.
type rota []Member

// next returns up to askAtOnce members other than the named node.
func (q *rota) next(v View, self string) []Member {
	if len(*q) == 0 {
		all := slices.DeleteFunc(slices.Clone(v.Members()), func(m Member) bool { return m.Node == self || m.Addr == "" })
		rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
		*q = all
	}
	due := (*q)[:min(len(*q), askAtOnce)]
	*q = (*q)[len(due):]
	return due
}

// ask fetches the tables of the given nodes concurrently and applies those tables. It reports whether any
// node has answered.
func (r *Router) ask(members []Member, versions map[string]uint64) bool {
	ctx, cancel := context.WithTimeout(r.ctx, askTimeout)
	defer cancel()
	var (
		all      sync.WaitGroup
		mu       sync.Mutex // guards versions
		answered atomic.Bool
	)
	r.counts.polls.Add(len(members))
	for _, m := range members {
		mu.Lock()
		version := versions[m.Addr]
		mu.Unlock()
		all.Go(func() {
			out, err := r.routesOf(ctx, peerKey{m.Node, m.Addr}, version)
			if err != nil {
				return
			}
			answered.Store(true)
			if out.GetUnchanged() {
				return
			}
			r.applyRoutes(out)
			mu.Lock()
			versions[m.Addr] = out.GetVersion()
			mu.Unlock()
		})
	}
	all.Wait()
	return answered.Load()
}

// applyRoutes merges another node's table into this node's table.
func (r *Router) applyRoutes(of *quernv1.ClusterServiceRoutesResponse) {
	if of.GetShardsTotal() != r.shards {
		return
	}
	addrs := wire.Addresses(of.GetMembers())
	changed := false
	for _, o := range of.GetRoutes() {
		owner := Owner{Node: o.GetNode(), Addr: addrs[o.GetNode()], Epoch: o.GetEpoch()}
		changed = r.table.learn(o.GetShard(), owner, false, r.peerOf) || changed
	}
	if changed {
		r.tableChanged()
	}
}
