package replica

import (
	"context"
	"log/slog"
	"sync/atomic"
)

// nodeNames is the log handler for the replicated store. The store knows its members only by
// ID, so the handler adds the names of their nodes.
type nodeNames struct {
	slog.Handler

	// peers is a snapshot of replicaFile.Peers. The handler uses a snapshot because it also runs
	// on the Raft goroutine, which must not block on the lock that guards the file.
	peers *atomic.Pointer[map[string]peer]
}

// Handle implements slog.Handler.
func (h nodeNames) Handle(ctx context.Context, line slog.Record) error {
	named, peers := line.Clone(), h.peers.Load()
	line.Attrs(func(a slog.Attr) bool {
		if peers == nil || a.Key != "member" || a.Value.Kind() != slog.KindUint64 {
			return true
		}
		for name, p := range *peers {
			if uint64(p.ID) == a.Value.Uint64() {
				named.AddAttrs(slog.String("node", name))
			}
		}
		return false
	})
	return h.Handler.Handle(ctx, named)
}

// WithAttrs implements slog.Handler.
func (h nodeNames) WithAttrs(attrs []slog.Attr) slog.Handler {
	return nodeNames{h.Handler.WithAttrs(attrs), h.peers}
}
