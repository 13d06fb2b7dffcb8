package routing

import (
	"context"
	"log/slog"

	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// What tests look at.
func DialTCP(ctx context.Context, addr string) (wire.Stream, error) {
	return new(nodeDialer).stream(ctx, addr)
}

const (
	MaxRetryTasks = maxRetryTasks
	MaxRetryTime  = maxRetryTime
	LinkRefs      = linkRefs
	Silence       = pingAfter + pingTimeout
)

// Queued is how many operations wait for an owner, Passed how many were handed to
// other nodes.
func (r *Router) Queued() int       { return r.retryQueue.count() }
func (r *Router) Forwarded() uint64 { return r.counts.forwarded.Get() }

// Learn is what an error of another node teaches.
func (r *Router) Learn(shard uint32, o Owner, viewed bool) bool {
	return r.table.learn(shard, o, viewed, r.peerOf)
}

// ApplyRoutes applies the table of another node.
func (r *Router) ApplyRoutes(of *quernv1.ClusterServiceRoutesResponse) { r.applyRoutes(of) }

// Vacate and At are of the table.
func (r *Router) Vacate(shard uint32) bool { return r.table.vacate(shard) }
func (r *Router) At(shard uint32) Owner    { return r.table.at(shard).owner }

// AskRoutes asks a node who owns what.
func (r *Router) AskRoutes(ctx context.Context, node, addr string) error {
	_, err := r.routesOf(ctx, peerKey{node, addr}, 0)
	return err
}

// Levels are those of the log for attempts to connect to one node that end so.
func Levels(failed ...error) (all []slog.Level) {
	p := new(peer)
	for _, err := range failed {
		all = append(all, p.levelOf(err))
	}
	return all
}

// ErrTLS is errTLS.
var ErrTLS = errTLS
