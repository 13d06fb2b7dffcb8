package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/session"
)

// Lifetimes of a session, in milliseconds.
const (
	// sessionUnused is the lifetime of a session that was opened but never used.
	sessionUnused = int64(5 * time.Minute / time.Millisecond)
	// sessionKept is the minimum lifetime of a session after each use.
	sessionKept = int64(time.Hour / time.Millisecond)
	// sessionStep is the granularity of expiry times. The granularity limits how often a session's
	// timer is rewritten.
	sessionStep = int64(5 * time.Minute / time.Millisecond)
	// sessionPinned is how long a session is protected from eviction after each use. An operation
	// needs its session and its grain in memory together, and without this protection, loading the
	// grain could evict the session.
	sessionPinned = int64(10 * time.Second / time.Millisecond)
)

// session returns the grain's state as a session, or nil if the grain is not a session.
func (g *grain) session() *session.Session {
	s, _ := g.state.(*session.Session)
	return s
}
