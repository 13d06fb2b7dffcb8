package admit

import (
	"context"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
)

// Clients whose requests are denied, for example because of a wrong token, are slowed down. All
// such clients together get about 10,000 denials per second on streams, or 500 for unary calls,
// which cost more. Occasional denials are not noticeably delayed.
const (
	refusalPause    = 100 * time.Microsecond
	refusalPauseMax = time.Second
	callRefusals    = 20 // a denied call counts as this many denied stream operations
)

// Pacer spaces out events, such as bursts or denials, across all clients. The zero value is ready to use.
type Pacer struct {
	mu   sync.Mutex
	last time.Time // the end of the latest reservation; guarded by mu
}

// Reserve adds a pause after all earlier ones, and returns the time until it ends, up to limit.
func (p *Pacer) Reserve(pause, limit time.Duration) time.Duration {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	wait := min(max(p.last.Sub(now), 0)+pause, limit)
	p.last = now.Add(wait)
	return wait
}

// Denied returns how long a stream must pause after n of its requests have been denied.
func (c *Control) Denied(n int) time.Duration {
	return c.refusals.Reserve(time.Duration(n)*refusalPause, refusalPauseMax)
}

// slowDown delays the response to a denied call.
func (c *Control) slowDown(ctx context.Context) {
	wake.After(c.Denied(callRefusals), ctx.Done())
}
