package counter

import (
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var _ kind.Watchable = (*counter)(nil)

// Event implements kind.Watchable.
func (c *counter) Event(at handles.Place, now int64) invoke.WatchMessage {
	e := &quernv1.CounterEvent{Value: c.value, Found: *c != counter{}}
	if c.expires != 0 {
		e.Ttl = kind.Duration(max(0, c.expires-now))
	}
	return &quernv1.CounterServiceWatchResponse{Epoch: at.Epoch, Sequence: at.Sequence, Event: e}
}
