package lock

import (
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var _ kind.Watchable = (*lock)(nil)

// maxEventHolders is the maximum number of holders that an event lists. The limit is low because
// every commit builds an event.
const maxEventHolders = 100

// Event implements kind.Watchable.
func (l *lock) Event(at handles.Place, now int64) handles.WatchMessage {
	seen := &quernv1.LockEvent{Held: l.holders.n > 0, Permits: l.permits, Holds: l.holders.n, Waiters: l.queue.n}
	for e := l.holders.first; e != nil && len(seen.GetHolders()) < maxEventHolders; e = e.next {
		remaining := e.due - now
		if e.state == granted || l.reloaded {
			remaining = e.ttl // the lease has not started; the lease starts when the grant is confirmed, or with the first turn after a reload
		}
		seen.Holders = append(seen.Holders, e.describe(remaining, now))
	}
	return &quernv1.LockServiceWatchResponse{Epoch: at.Epoch, Sequence: at.Sequence, Event: seen}
}
