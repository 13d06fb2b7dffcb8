package routing

import "github.com/quern-io/quern/failure"

// OpenSession opens a session for a shard on whichever node owns the shard.
func (r *Router) OpenSession(shard uint32, done func(id string, epoch uint64, err error)) {
	r.begin(&job{router: r, kind: jobOpen, shard: shard, opened: done})
}

// CloseSession closes a session on whichever node owns the session's shard.
func (r *Router) CloseSession(shard uint32, id string, done func(epoch uint64, err error)) {
	r.begin(&job{router: r, kind: jobClose, shard: shard, session: id, closed: done})
}

// begin runs a new job locally or forwards it.
func (r *Router) begin(j *job) {
	if r.Serving(j.shard) {
		j.submitLocal()
	} else {
		r.forward(j)
	}
}

// OpenSessionHere implements server.Peer.
func (r *Router) OpenSessionHere(shard uint32, done func(id string, epoch uint64, err error)) {
	if !r.Serving(shard) {
		done("", 0, r.notOwner(shard))
		return
	}
	r.local.OpenSession(shard, done)
}

// CloseSessionHere implements server.Peer.
func (r *Router) CloseSessionHere(shard uint32, id string, done func(epoch uint64, err error)) {
	if !r.Serving(shard) {
		done(0, r.notOwner(shard))
		return
	}
	r.local.CloseSession(shard, id, done)
}

// notOwner returns a NOT_OWNER error that names the shard's owner, if the owner is known.
func (r *Router) notOwner(shard uint32) error {
	return r.explain(shard, failure.New(failure.NotOwner, "this node does not own shard %d", shard).After(minRetryDelay))
}
