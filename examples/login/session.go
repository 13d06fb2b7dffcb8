package main

import (
	"time"

	"github.com/quern-io/quern/grains"
)

const sessionTime = 12 * time.Hour

// Session is one login of one browser. The grain's key is a hash of the token in the browser's cookie, so
// that neither the console nor a backup reveals the token. Open none of its methods to browsers.
//
//quern:kind
type Session struct {
	User  string
	Until time.Time
}

// Open begins the session, and sets a reminder that ends it.
func (s *Session) Open(t *grains.Turn, user string) {
	s.User = user
	s.Until = t.Now().Add(sessionTime)
	SendToSession(t, t.Key()).Close(grains.At(s.Until))
}

// Who returns the user, or "" if the session is not open. It checks the time, because a reminder can be late.
func (s *Session) Who(v *grains.View) string {
	if !v.Now().Before(s.Until) {
		return ""
	}
	return s.User
}

// Close ends the session.
func (s *Session) Close(t *grains.Turn) {
	if s.User != "" {
		SessionTasks.Disconnect.Start(t, s.User)
		s.User = ""
	}
}

// Disconnect makes the user's open pages prove their sessions again, on all nodes.
func (*Session) Disconnect(t *grains.TaskTurn, user string) error { return t.EndStreams(user) }

// DisconnectDone deletes the grain. It cannot be deleted while the task runs.
func (*Session) DisconnectDone(t *grains.Turn, _ grains.Result[string, struct{}]) { t.Delete() }
