package messaging

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A node that starts paused logs its overdue messages, because their handlers may have crashed the process.

// suspectsLogged is the number of overdue messages that are logged at level Info, per method and
// per minute. Further overdue messages are logged at level Debug, because many messages are overdue
// after an outage.
const suspectsLogged = 20

// suspects counts the overdue messages that were logged. Its methods may be called concurrently.
type suspects struct {
	mu     sync.Mutex
	since  time.Time
	logged map[[2]string]int // by kind and method
}

// level counts an overdue message, and returns the level at which to log it.
func (p *suspects) level(msg *storev1.MessageRecord) slog.Level {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now(); now.Sub(p.since) >= time.Minute {
		p.since = now
		p.logged = make(map[[2]string]int)
	}
	method := [2]string{msg.GetKind(), msg.GetMethod()}
	p.logged[method]++
	if p.logged[method] > suspectsLogged {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}

// logOverdue logs an overdue message that waits at a paused grain.
func (n *Monitor) logOverdue(ctx context.Context, at kind.Address, msg *storev1.MessageRecord) {
	level := n.suspects.level(msg)
	if !n.cfg.Log.Enabled(ctx, level) {
		return
	}
	n.cfg.Log.LogAttrs(ctx, level, "overdue message is waiting because grains are paused; run quern grain resume to deliver it",
		slog.String("kind", at.Kind), slog.String("key", at.Key), slog.String("method", msg.GetMethod()),
		slog.String("id", record.MessageID(msg)), slog.String("from", msg.GetFromKind()+"/"+msg.GetFromKey()))
}
