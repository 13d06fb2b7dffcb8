package routing

import (
	"context"
	"log/slog"

	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// DialTCP opens a stream with the default dialer.
func DialTCP(ctx context.Context, addr string) (wire.Stream, error) {
	return new(nodeDialer).stream(ctx, addr)
}

const (
	MaxRetryJobs = maxRetryJobs
	MaxRetryTime = maxRetryTime
	LinkRefs     = linkRefs
	Silence      = pingAfter + pingTimeout
)

// Queued returns the number of operations that are waiting for an owner. The next method returns
// the number that were forwarded to other nodes.
func (r *Router) Queued() int       { return r.retryQueue.count() }
func (r *Router) Forwarded() uint64 { return r.counts.forwarded.Get() }

// Learn updates the table with an owner, as an error from another node would.
func (r *Router) Learn(shard uint32, o Owner, viewed bool) bool {
	return r.table.learn(shard, o, viewed, r.peerOf)
}

// ApplyRoutes applies the table of another node.
func (r *Router) ApplyRoutes(of *quernv1.ClusterServiceRoutesResponse) { r.applyRoutes(of) }

// These two methods expose the table's methods of the same names.
func (r *Router) Vacate(shard uint32) bool { return r.table.vacate(shard) }
func (r *Router) At(shard uint32) Owner    { return r.table.at(shard).owner }

// AskRoutes requests a node's routing table.
func (r *Router) AskRoutes(ctx context.Context, node, addr string) error {
	_, err := r.routesOf(ctx, peerKey{node, addr}, 0)
	return err
}

// Rota returns a function that chooses the members that the named node polls in each round.
func Rota(v View, self string) func() []Member {
	var q rota
	return func() []Member { return q.next(v, self) }
}

// Levels returns the log levels for successive failed attempts to connect to one node.
func Levels(failed ...error) (all []slog.Level) {
	p := new(peer)
	for _, err := range failed {
		all = append(all, p.levelOf(err))
	}
	return all
}

// ErrTLS exposes errTLS.
var ErrTLS = errTLS
