package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/sys/wake"
)

// A data directory is one member of the store, and two processes must never act as the same
// member. However, a node may be renamed and keep its directory, so a directory that was last used
// under another name is not necessarily a copy.

// checkOwner rejects a directory that belongs to another node. checkOwner must be called before
// the replica joins the store.
func (r *Replica) checkOwner(ctx context.Context, id replicaID) error {
	name := r.cfg.Node
	for owner, p := range r.file.Peers {
		if p.ID != id || owner == name {
			continue
		}
		if own, known := r.file.Peers[name]; known && own.ID != id {
			return r.errCopy(owner)
		}
		if err := r.awaitEnd(ctx, owner); err != nil {
			return err
		}
	}
	return nil
}

// awaitEnd waits until Consul reports that the directory's previous owner is not running. awaitEnd
// fails if Consul still lists the previous owner as running after the time that Consul needs to
// detect a dead node.
func (r *Replica) awaitEnd(ctx context.Context, owner string) error {
	var seen time.Time
	for {
		try, cancel := context.WithTimeout(ctx, consulTimeout)
		members, err := r.cfg.Registry.Members(try, cluster.Watch{})
		cancel()
		switch {
		case err != nil:
			r.logWaiting(ctx, fmt.Sprintf("cannot learn from Consul whether node %s, which last used this data directory, is still running", owner))
		case !r.runsElsewhere(members.List, owner):
			return nil
		case seen.IsZero():
			seen = time.Now()
		case time.Since(seen) > cluster.DefaultCheckTTL:
			return r.errCopy(owner)
		}
		if !wake.After(retryDelay, ctx.Done()) {
			return fmt.Errorf("quern: waiting for node %s, which last used %s, to stop: %w", owner, r.cfg.Dir, errors.Join(context.Cause(ctx), err))
		}
	}
}

// runsElsewhere reports whether a node with the given name is running. If the named node is
// registered with this node's own address, the named node must have exited, even if Consul has not
// noticed yet.
func (r *Replica) runsElsewhere(members []cluster.Member, name string) bool {
	addr := r.cfg.Addr()
	return slices.ContainsFunc(members, func(m cluster.Member) bool { return m.Name == name && m.Passing && m.Addr != addr })
}

// dropFormerNames deletes from Consul any registration of this replica under another node's name.
// dropFormerNames fails if that other node is running, because the two nodes would otherwise keep
// taking the replica from each other.
func (r *Replica) dropFormerNames(v *controller.View, self cluster.Replica, put func(string, cluster.Replica) error) error {
	twin := ""
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.twin = twin
	}()
	for name, p := range v.Replicas {
		switch {
		case p.ID != self.ID || name == r.cfg.Node:
		case len(v.Members) == 0:
			return errors.New("quern: the list of running nodes is not known yet")
		case r.runsElsewhere(v.Members, name):
			twin = name
			return r.errCopy(name)
		default:
			if err := put(name, cluster.Replica{}); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkTwin returns an error if another running node has registered this node's replica.
func (r *Replica) checkTwin() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.twin == "" {
		return nil
	}
	return r.errCopy(r.twin)
}

func (r *Replica) errCopy(owner string) error {
	return fmt.Errorf("quern: the data directory %s holds the replica of node %s, or a copy of that replica. If %s is a different node, start it with an empty directory; "+
		"it will copy the data from the other nodes. If this node is meant to be %[2]s, start it under that name", r.cfg.Dir, owner, r.cfg.Node)
}
