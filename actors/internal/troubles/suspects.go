package troubles

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A node that starts paused logs its overdue messages, and any node logs the tasks that were running during a
// crash. Those lines name the handlers that may have crashed the process.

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

// LogOverdue logs an overdue message that waits at a grain. The text is a constant.
func (n *Node) LogOverdue(ctx context.Context, text string, at kind.Address, msg *storev1.MessageRecord) {
	level := n.suspects.level(msg)
	if !n.cfg.Log.Enabled(ctx, level) {
		return
	}
	n.cfg.Log.LogAttrs(ctx, level, text, //nolint:sloglint // the callers pass constants
		slog.String("kind", at.Kind), slog.String("key", at.Key), slog.String("method", msg.GetMethod()),
		slog.String("id", record.MessageID(msg)), slog.String("from", msg.GetFromKind()+"/"+msg.GetFromKey()))
}
