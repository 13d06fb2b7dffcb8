package client

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file implements routing. Any node accepts any operation and forwards it to the shard's
// owner. To avoid the forwarding, the client sends operations directly to the owners. When a reply
// comes from a different node than the one that the client called, the client fetches the
// cluster's routing table. The client then keeps a stream to each owner, in addition to the
// client's own streams, which lead to the addresses passed to Dial.

const (
	// routesTimeout bounds one fetch of the routing table.
	routesTimeout = 2 * time.Second
	// minRoutesPause and maxRoutesPause bound the pause between two fetches.
	minRoutesPause, maxRoutesPause = 50 * time.Millisecond, 2 * time.Second
)

// routes is the client's routing table. It is guarded by engine.mu.
type routes struct {
	shards  []route               // by shard; empty until the first table is fetched
	nodes   map[string]*ownerNode // by name
	spare   []int                 // free indexes in engine.streams
	members []string              // the addresses of all members
	version uint64
	// stale signals that the table needs an update. The channel has a capacity of one.
	stale chan struct{}
}

// route holds a shard's owner and epoch. The owner field is nil if the owner is unknown, or if the
// client's own streams already lead to the owner.
type route struct {
	owner *ownerNode
	epoch uint64
}

// ownerNode is a node that owns shards, and to which the client therefore keeps a stream.
type ownerNode struct {
	node, addr string
	index      int // index in engine.streams
	cancel     context.CancelFunc
}

// owner returns the stream to a shard's owner, or nil if there is no such stream or the stream is
// full.
func (e *engine) owner(shard uint32) *stream {
	if len(e.routes.shards) == 0 {
		return nil
	}
	p := e.routes.shards[shard].owner
	if p == nil {
		return nil
	}
	if st := e.streams[p.index]; st.usable() && !st.full() {
		return st
	}
	return nil
}

// noteOwner handles a reply that came from a different node than the one that the client called.
// noteOwner refreshes the routing table unless the table already lists the replying node as the
// shard's owner.
func (e *engine) noteOwner(shard uint32, node string, epoch uint64) {
	if len(e.routes.shards) > 0 {
		if r := e.routes.shards[shard]; r.owner != nil && r.owner.node == node && r.epoch >= epoch {
			return // the table is right, but the owner's stream was down or full
		}
	}
	e.refreshRoutes()
}

// refreshRoutes asks followRoutes to fetch the table again.
func (e *engine) refreshRoutes() {
	select {
	case e.routes.stale <- struct{}{}:
	default:
	}
}

// updateOwner updates the routing table with the owner that a node reported in an error.
func (e *engine) updateOwner(o *failure.Owner) {
	if o == nil || len(e.routes.shards) <= int(o.Shard) {
		if o != nil {
			e.refreshRoutes()
		}
		return
	}
	r := &e.routes.shards[o.Shard]
	if o.Epoch <= r.epoch {
		return
	}
	if p := e.routes.nodes[o.Node]; p != nil && p.addr == o.Addr {
		*r = route{p, o.Epoch}
		return
	}
	e.refreshRoutes()
}

// followRoutes fetches the routing table whenever it becomes stale, until ctx is done.
func (c *Client) followRoutes(ctx context.Context) {
	e := c.engine
	for {
		select {
		case <-e.routes.stale:
		case <-ctx.Done():
			return
		}
		pauses := backoff.New(minRoutesPause, maxRoutesPause)
		for !c.fetchRoutes(ctx) {
			if !pauses.Wait(ctx.Done()) {
				return
			}
		}
		if !wake.After(minRoutesPause, ctx.Done()) {
			return
		}
	}
}

// fetchRoutes fetches the routing table from any node, and reports whether a node responded.
func (c *Client) fetchRoutes(ctx context.Context) bool {
	e := c.engine
	e.mu.Lock()
	version := e.routes.version
	e.mu.Unlock()
	asking, cancel := context.WithTimeout(ctx, routesTimeout)
	table, err := c.cluster.Routes(asking, &quernv1.ClusterServiceRoutesRequest{Version: version})
	cancel()
	if err != nil {
		return false
	}
	if table.GetUnchanged() { // the node may be cut off from the news
		c.doubt()
	}
	if table.GetUnchanged() || table.GetShardsTotal() != e.shards {
		return true
	}
	e.mu.Lock()
	added := e.updateRoutes(ctx, table)
	e.mu.Unlock()
	for _, p := range added {
		c.upkeep.Go(func() { c.maintainOwner(p.ctx, p.owner) })
	}
	return true
}

// newOwner is an owner to which a stream must be opened.
type newOwner struct {
	ctx   context.Context // for the goroutine that maintains the stream
	owner *ownerNode
}

// updateRoutes applies a routing table and returns the new owners. It closes the streams to nodes
// that no longer own any shard.
func (e *engine) updateRoutes(ctx context.Context, table *quernv1.ClusterServiceRoutesResponse) []newOwner {
	r := &e.routes
	if len(r.shards) == 0 {
		r.shards, r.nodes = make([]route, e.shards), make(map[string]*ownerNode)
	}
	r.version = table.GetVersion()
	addrs := wire.Addresses(table.GetMembers())
	r.members = without(slices.Sorted(maps.Values(addrs)), "")
	var fresh []newOwner
	used := make(map[*ownerNode]bool)
	for _, of := range table.GetRoutes() {
		addr := addrs[of.GetNode()]
		if of.GetShard() >= e.shards || of.GetEpoch() < r.shards[of.GetShard()].epoch || addr == "" {
			continue
		}
		if e.isOwnNode(of.GetNode()) {
			r.shards[of.GetShard()] = route{nil, of.GetEpoch()}
			continue
		}
		p := r.nodes[of.GetNode()]
		if p == nil || p.addr != addr {
			p = e.addOwner(of.GetNode(), addr)
			var life context.Context
			life, p.cancel = context.WithCancel(ctx)
			fresh = append(fresh, newOwner{life, p})
		}
		r.shards[of.GetShard()] = route{p, of.GetEpoch()}
	}
	for _, of := range r.shards {
		used[of.owner] = true
	}
	for node, p := range r.nodes {
		if !used[p] {
			p.cancel()
			delete(r.nodes, node)
		}
	}
	return fresh
}

// isOwnNode reports whether all of the client's own streams lead to the given node.
func (e *engine) isOwnNode(node string) bool {
	there := false
	for _, st := range e.streams[:e.ownStreams] {
		if st != nil && st.hello.GetNode() != node {
			return false
		}
		there = there || st != nil
	}
	return there
}

// addOwner adds an owner and a slot for its stream. It replaces any owner that has the same name
// but a different address.
func (e *engine) addOwner(node, addr string) *ownerNode {
	if before := e.routes.nodes[node]; before != nil {
		for shard := range e.routes.shards {
			if e.routes.shards[shard].owner == before {
				e.routes.shards[shard].owner = nil
			}
		}
		before.cancel()
	}
	p := &ownerNode{node: node, addr: addr, index: len(e.streams)}
	if n := len(e.routes.spare); n > 0 {
		p.index = e.routes.spare[n-1]
		e.routes.spare = e.routes.spare[:n-1]
	} else {
		e.streams = append(e.streams, nil)
	}
	e.routes.nodes[node] = p
	return p
}

// maintainOwner keeps the stream to an owner open until ctx is done.
func (c *Client) maintainOwner(ctx context.Context, p *ownerNode) {
	e := c.engine
	defer func() {
		e.mu.Lock()
		e.routes.spare = append(e.routes.spare, p.index)
		e.mu.Unlock()
	}()
	open := func(ctx context.Context) (wire.Stream, error) { return c.openFramed(ctx, p.addr) }
	e.maintain(ctx, p.index, open, e.redial(ctx, open))
}
