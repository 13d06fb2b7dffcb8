package routing

import (
	"sync"
	"sync/atomic"
)

// Owner is the node that owns a shard.
type Owner struct {
	// Node is its name, empty for nobody; Addr its gRPC listener's HOST:PORT.
	Node, Addr string
	Epoch      uint64
}

// Member is a node of the cluster.
type Member struct {
	// Node is its name, Addr and HTTP are its listeners, State as of
	// cluster.State.
	Node, Addr, HTTP, State string
}

// View is the authority's state at one moment, as this node knows it. It does not
// change.
type View interface {
	// Owner returns a shard's owner; false where it has none.
	Owner(shard uint32) (Owner, bool)
	// Members are the nodes of the cluster, this one among them.
	Members() []Member
	// Fresh reports whether the authority has answered lately.
	Fresh() bool
	// Changed is closed when there is another view.
	Changed() <-chan struct{}
}

// route is an entry of the table. It does not change.
type route struct {
	owner Owner // Node empty: nobody; the epoch is then the last one's
	// peer is the owner's, nil if that is this node or there is none.
	peer *peer
	// fromView: the View named this owner, and may take it back.
	fromView bool
}

var noRoute route

// table has the owner of each shard.
type table struct {
	routes  []atomic.Pointer[route]
	changes atomic.Uint64

	mu sync.Mutex // held to change a route
}

func newTable(shards uint32) *table { return &table{routes: make([]atomic.Pointer[route], shards)} }

func (t *table) at(shard uint32) *route {
	if r := t.routes[shard].Load(); r != nil {
		return r
	}
	return &noRoute
}

// learn sets a shard's owner, unless the table has a later one, and reports
// whether the owner has changed. peerOf returns an owner's peer.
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
		return false // an epoch has one owner
	case o.Addr == "" && o.Node == now.owner.Node:
		o.Addr = now.owner.Addr
	case o.Epoch == now.owner.Epoch && now.owner.Addr != "" && now.fromView && !viewed:
		// The View knows which process has the epoch. Other nodes tell owners by name, and may mean
		// another process of that name.
		return false
	}
	if o == now.owner {
		if viewed && !now.fromView {
			t.routes[shard].Store(&route{owner: o, peer: now.peer, fromView: true})
		}
		return false
	}
	t.routes[shard].Store(&route{owner: o, peer: peerOf(o), fromView: viewed || o.Epoch == now.owner.Epoch && now.fromView})
	t.changes.Add(1)
	return true
}

// overrule replaces an entry by the View's owner, whatever their epochs, and reports whether it
// did. It does not if the entry has changed meanwhile.
func (t *table) overrule(shard uint32, old *route, o Owner, peerOf func(Owner) *peer) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.at(shard) != old {
		return false
	}
	t.routes[shard].Store(&route{owner: o, peer: peerOf(o), fromView: true})
	t.changes.Add(1)
	return true
}

// vacate removes a shard's owner if the View had named it. Owners that other nodes
// have named stay.
func (t *table) vacate(shard uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.at(shard)
	if now.owner.Node == "" || !now.fromView {
		return false
	}
	t.routes[shard].Store(&route{owner: Owner{Epoch: now.owner.Epoch}, fromView: true})
	t.changes.Add(1)
	return true
}
