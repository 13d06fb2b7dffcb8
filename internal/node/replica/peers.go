package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/storage/replicated"
)

const (
	// retryDelay is the delay before a failed attempt to register or revive a replica is
	// retried.
	retryDelay = time.Second
	// consulTimeout limits the calls to Consul that concern replicas.
	consulTimeout = 5 * time.Second
)

// Route lets the replica connect to the other replicas.
func (r *Replica) Route(router *routing.Router) { r.router.Store(router) }

// dial implements replicated.Options.Dial.
func (r *Replica) dial(ctx context.Context, id uint64) (net.Conn, error) {
	router := r.router.Load()
	if router == nil {
		return nil, errors.New("quern: this node is not listening yet")
	}
	_, addr := r.find(id)
	if addr == "" {
		return nil, fmt.Errorf("quern: no known node has replica %v", replicaID(id))
	}
	conn, err := router.Connect(ctx, addr)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.away[id] = err
	if err == nil {
		delete(r.away, id)
	}
	return conn, err
}

// find returns the name and address of the node that has the given replica.
func (r *Replica) find(id uint64) (node, addr string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, p := range r.file.Peers {
		if uint64(p.ID) == id {
			return name, p.Addr
		}
	}
	return "", ""
}

// others returns the IDs of the other nodes' replicas.
func (r *Replica) others() (ids []uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.file.Peers {
		if p.ID != r.file.ID {
			ids = append(ids, uint64(p.ID))
		}
	}
	return ids
}

// Serve implements server.Config.Store.
func (r *Replica) Serve(conn net.Conn) {
	r.serving.Go(func() {
		if err := r.store.Load().Serve(conn); errors.Is(err, replicated.ErrPeer) {
			r.cfg.Logger.Debug("rejected a connection meant for another replica", slog.String("peer", conn.RemoteAddr().String()), slog.Any("err", err))
		}
	})
}

// follow keeps the list of replicas consistent between Consul, the store and the data directory
// until ctx ends.
func (r *Replica) follow(ctx context.Context) {
	retry := time.NewTimer(0)
	defer retry.Stop()
	for {
		v := r.cfg.View()
		r.store.Load().Yield(heirs(v))
		r.store.Load().Drain(v.Self.State == cluster.Draining)
		if v.Replicas != nil && v.Err == nil {
			if err := r.learn(ctx, v); err != nil {
				r.cfg.Logger.DebugContext(ctx, "cannot record the list of replicas", slog.Any("err", err))
				retry.Reset(retryDelay)
			}
			r.store.warnings.Store(new(r.warnings(v)))
		}
		select {
		case <-v.Changed():
		case <-r.changed:
		case <-retry.C:
		case <-ctx.Done():
			return
		}
	}
}

// heirs returns the replicas that should lead instead of this one. There are none unless the node
// yields. They belong to ready nodes, which do not pass the leadership back.
func heirs(v *controller.View) (ids []uint64) {
	if !v.Yields() {
		return nil
	}
	for _, m := range v.Nodes() {
		if m.Passing && m.Name != v.Self.Name && cmp.Or(m.State, cluster.Ready) == cluster.Ready {
			ids = append(ids, v.Replicas[m.Name].ID)
		}
	}
	return ids
}

// warnings describes the checks that are off, as of the last call of Replica.learn.
func (r *Replica) warnings(v *controller.View) (all []string) {
	path := r.cfg.FS.PathJoin(r.cfg.Dir, fileName)
	if r.unsaved != nil {
		all = append(all, fmt.Sprintf("cannot write %s, so a start without Consul would rely on an outdated list of peers and features: "+
			"free some disk space, or repair the disk (%v)", path, r.unsaved))
	}
	if r.Record().Founders[0] == 0 && v.Record.Founders[0] != 0 {
		all = append(all, fmt.Sprintf("%s was lost and lacks the founders of the store, so the node cannot tell whether its data is from before a restore: "+
			"restart the node with an empty data directory", path))
	}
	return all
}

// learn registers this replica in Consul if necessary, and then copies Consul's list of replicas
// to the store and to the replica file.
func (r *Replica) learn(ctx context.Context, v *controller.View) error {
	name := r.cfg.Node
	r.mu.Lock()
	// If the file was lost, an earlier registration proves that the replica belongs to the cluster's store.
	if was := v.Replicas[name]; r.file.Founders[0] == 0 && was.ID == uint64(r.file.ID) && was.Founder == v.Record.Founders[0] {
		r.file.setOrigin(v.Record)
	}
	self := cluster.Replica{ID: uint64(r.file.ID), Addr: r.cfg.Addr(), Filled: r.file.Filled, Founder: uint64(r.file.Founders[0]), Zone: r.cfg.Zone}
	known := maps.Clone(r.file.Peers)
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, consulTimeout)
	defer cancel()
	put := func(name string, p cluster.Replica) error { return r.cfg.Registry.PutReplica(ctx, name, p) }
	if len(v.Replicas) == 0 { // Consul was wiped, or this is the first replica
		for other, p := range known {
			if other != name {
				if err := put(other, cluster.Replica{ID: uint64(p.ID), Addr: p.Addr, Filled: p.Filled, Founder: self.Founder}); err != nil {
					return err
				}
			}
		}
	}
	if err := r.dropFormerNames(v, self, put); err != nil {
		return err
	}
	if v.Replicas[name] != self {
		return put(name, self)
	}
	ids := make([]uint64, 0, len(v.Replicas))
	for _, p := range v.Replicas {
		ids = append(ids, p.ID)
	}
	r.store.Load().SetZones(zones(v))
	r.store.Load().SetMembers(ids)
	r.mu.Lock()
	changed := r.file.setPeers(v.Replicas)
	r.peers.Store(new(r.file.Peers))
	if r.file.Protocol != v.Record.Protocol {
		r.file.Protocol, changed = v.Record.Protocol, true
	}
	if all := r.file.Features.With(v.Record.Features); all != r.file.Features {
		r.file.Features, changed = all, true
	}
	file := r.file // write a copy of r.file after releasing the lock, because health checks and dials must not wait for the disk
	r.mu.Unlock()
	if !changed && r.unsaved == nil {
		return nil
	}
	r.unsaved = file.write(r.cfg.FS, r.cfg.Dir)
	return r.unsaved
}
