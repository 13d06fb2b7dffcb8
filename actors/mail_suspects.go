package actors

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// A handler can crash the process in ways that cannot be recovered, such as a stack overflow or a
// panic in a goroutine that the handler started. The handler's message is then still stored, and is
// overdue when the shard is next activated, here or on another node. Each overdue message is
// therefore logged before its handler runs. If a node dies at startup, the last lines of the node's
// log name the messages that may have caused the crash.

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
func (p *suspects) level(msg *message) slog.Level {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now(); now.Sub(p.since) >= time.Minute {
		p.since, p.logged = now, make(map[[2]string]int)
	}
	method := [2]string{msg.GetKind(), msg.GetMethod()}
	p.logged[method]++
	if p.logged[method] > suspectsLogged {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}

// logSuspect logs a message, only once, if the message was due before the shard was activated.
func (ml *mail) logSuspect(g *grain, msg *message) {
	if msg.firstDue() < ml.activated && !msg.logged {
		msg.logged = true
		ml.shard.rt.logOverdue(context.Background(), "running an overdue message; if the node crashes now, restart it with --paused", keyID{g.kind.kind.Name(), g.key}, msg)
	}
}

func (r *Runtime) logOverdue(ctx context.Context, text string, at keyID, msg *message) {
	if level := r.mail.suspects.level(msg); r.log.Enabled(ctx, level) {
		r.log.LogAttrs(ctx, level, text, //nolint:sloglint // the callers pass constants
			slog.String("kind", at.kind), slog.String("key", at.key), slog.String("method", msg.GetMethod()), slog.String("id", msg.id()),
			slog.String("from", msg.GetFromKind()+"/"+msg.GetFromKey()))
	}
}

// notice identifies a line about a kind or a method that a node logs only once.
type notice struct{ kind, method string }

// notices remembers the notices that were logged. Its methods may be called concurrently.
type notices struct{ logged sync.Map }

// first reports whether this is the first call for a notice.
func (p *notices) first(n notice) bool {
	_, logged := p.logged.LoadOrStore(n, nil)
	return !logged
}
