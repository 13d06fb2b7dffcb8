package mapentry

import (
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var _ kind.Watchable = (*entry)(nil)

// Event implements kind.Watchable. The event shares the entry's value, which is immutable.
func (e *entry) Event(at handles.Place, now int64) invoke.WatchMessage {
	seen := &quernv1.MapEvent{Value: e.value, Version: e.version, Found: e.version != 0}
	if e.expires != 0 {
		seen.Ttl = kind.Duration(max(0, e.expires-now))
	}
	return &quernv1.MapServiceWatchResponse{Epoch: at.Epoch, Sequence: at.Sequence, Event: seen}
}
