package routing

import (
	"sync"
	"sync/atomic"
)

// Owner is the node that owns a shard.
type Owner struct {
	// Node is the owner's name, or empty if there is no owner. Addr is the HOST:PORT of the
	// owner's gRPC listener.
	Node, Addr string
	Epoch      uint64
}

// Member is a node of the cluster.
type Member struct {
	// Node is the member's name. Addr and HTTP are the addresses of the member's listeners, and
	// State is a cluster.State.
	Node, Addr, HTTP, State string
}

// View is an immutable snapshot of the authority's state, as this node last saw it.
type View interface {
	// Owner returns a shard's owner, or false if the shard has no owner.
	Owner(shard uint32) (Owner, bool)
	// Members returns the nodes of the cluster, including this one.
	Members() []Member
	// Fresh reports whether the authority has responded recently.
	Fresh() bool
	// Changed returns a channel that is closed when a newer view is available.
	Changed() <-chan struct{}
}

// route is an immutable entry of the table.
type route struct {
	owner Owner // if Node is empty, there is no owner and Epoch is the previous owner's
	// peer connects to the owner. The field is nil if this node is the owner or there is no owner.
	peer *peer
	// fromView is true if the View named this owner. Only such entries are removed when the View
	// shows no owner.
	fromView bool
}

var noRoute route

// A table maps each shard to its owner.
type table struct {
	routes []atomic.Pointer[route]

	mu sync.Mutex // serializes changes to routes
}

func newTable(shards uint32) *table { return &table{routes: make([]atomic.Pointer[route], shards)} }

func (t *table) at(shard uint32) *route {
	if r := t.routes[shard].Load(); r != nil {
		return r
	}
	return &noRoute
}

// learn sets a shard's owner, unless the table has a newer owner, and reports whether the owner
// has changed. The argument viewed is true if o comes from the View. The function peerOf returns
// the peer for an owner.
func (t *table) learn(shard uint32, o Owner, viewed bool, peerOf func(Owner) *peer) bool {
	if int(shard) >= len(t.routes) {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.at(shard)
	switch {
	case o.Node == "" || o.Epoch < now.owner.Epoch:
		return false
	case o.Epoch == now.owner.Epoch && now.owner.Node != "" && now.owner.Node != o.Node:
		return false // an epoch has only one owner
	case o.Addr == "" && o.Node == now.owner.Node:
		o.Addr = now.owner.Addr
	case o.Epoch == now.owner.Epoch && now.owner.Addr != "" && now.fromView && !viewed:
		// The View knows which process holds the epoch. Other nodes report owners by name, and may
		// mean another process with the same name.
		return false
	}
	if o == now.owner {
		if viewed && !now.fromView {
			t.routes[shard].Store(&route{owner: o, peer: now.peer, fromView: true})
		}
		return false
	}
	t.routes[shard].Store(&route{owner: o, peer: peerOf(o), fromView: viewed || (o.Epoch == now.owner.Epoch && now.fromView)})
	return true
}

// overrule sets an entry to the owner that the View names, even if the entry has a higher epoch.
// It leaves the entry alone if the entry has changed in the meantime. It reports whether the entry was replaced.
func (t *table) overrule(shard uint32, old *route, o Owner, peerOf func(Owner) *peer) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.at(shard) != old {
		return false
	}
	t.routes[shard].Store(&route{owner: o, peer: peerOf(o), fromView: true})
	return true
}

// vacate removes a shard's owner if that owner came from the View. Owners reported by other nodes
// are kept.
func (t *table) vacate(shard uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.at(shard)
	if now.owner.Node == "" || !now.fromView {
		return false
	}
	t.routes[shard].Store(&route{owner: Owner{Epoch: now.owner.Epoch}, fromView: true})
	return true
}
