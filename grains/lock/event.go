package lock

import (
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var (
	_ kind.Watchable = (*lock)(nil)
	_ kind.Quieter   = (*lock)(nil)
)

// maxEventHolders is the maximum number of holders that an event lists. The limit is low because
// every commit builds an event.
const maxEventHolders = 100

// Quiet implements kind.Quieter.
func (l *lock) Quiet() bool { return l.quiet }

// Event implements kind.Watchable.
func (l *lock) Event(at handles.Place, now int64) invoke.WatchMessage {
	seen := &quernv1.LockEvent{Held: l.holders.n > 0, Permits: l.permits, Holds: l.holders.n, Waiters: l.queue.n}
	seen.Holders = l.listHolders(now, maxEventHolders)
	return &quernv1.LockServiceWatchResponse{Epoch: at.Epoch, Sequence: at.Sequence, Event: seen}
}
