package admit

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/callinfo"
)

// A program's middleware checks a login once per request, and the node cannot ask it again. So the node
// ends a streamed response after a while, and the client's next request passes through the middleware.

const (
	// A stream relies on a check for a random time between these bounds, so that the clients of a restarted
	// node do not return together for ever.
	shortestTrust = 40 * time.Second
	longestTrust  = 50 * time.Second
	// loginDelay is the time that a request may take from its middleware's check to the node's handler.
	loginDelay = 2 * time.Second
)

// ErrLoginDue ends a stream whose login has to be checked again. Clients resume a stream after STOPPING.
var ErrLoginDue = failure.New(failure.Stopping, "the stream has ended so that its login can be checked again; connect again to resume it")

func trustPeriod() time.Duration {
	return shortestTrust + rand.N(longestTrust-shortestTrust) //nolint:gosec // jitter need not be secure
}

// Logins knows the users of the streams that a program's handlers serve. Its zero value is ready for use.
type Logins struct {
	mu     sync.Mutex // guards the fields below, and the field users of each login
	byUser map[string]map[*login]struct{}
	// ended has the time of the last End for each user, for at least longestTrust. A request may have passed
	// its middleware before that time, and name its user only afterwards.
	ended  map[string]time.Time
	pruned time.Time
}

// login is one streamed response.
type login struct {
	of      *Logins
	arrived time.Time
	expires bool
	cancel  context.CancelCauseFunc
	users   []string    // an interceptor may name another user than the middleware
	exempt  atomic.Bool // see NoStream
}

func (l *login) end() {
	if !l.exempt.Load() {
		l.cancel(ErrLoginDue)
	}
}

// NoStream reports that the response to which ctx belongs is a single reply, so that its work runs to its end.
func NoStream(ctx context.Context) {
	if l, ok := ctx.Value(loginKey{}).(*login); ok {
		l.exempt.Store(true)
	}
}

type loginKey struct{}

// Begin returns the context of a streamed response, which End cancels with ErrLoginDue. If expires is set,
// that also happens within a minute. The caller must call done when the response has ended.
func (t *Logins) Begin(ctx context.Context, expires bool) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	l := &login{of: t, arrived: time.Now(), expires: expires, cancel: cancel}
	l.name(callinfo.From(ctx).UserName())
	timer := time.AfterFunc(trustPeriod(), l.end)
	if !expires {
		timer.Stop()
	}
	return context.WithValue(ctx, loginKey{}, l), func() {
		timer.Stop()
		cancel(nil)
		l.forget()
	}
}

// End ends the streams of a user. It does not wait for their clients.
func (t *Logins) End(user string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if now.Sub(t.pruned) > longestTrust {
		maps.DeleteFunc(t.ended, func(_ string, at time.Time) bool { return now.Sub(at) > longestTrust })
		t.pruned = now
	}
	if t.ended == nil {
		t.ended = make(map[string]time.Time)
	}
	t.ended[user] = now
	for l := range t.byUser[user] {
		l.end()
	}
}

// name records that the response serves a user. It does nothing if l is nil or the user is empty.
func (l *login) name(user string) {
	if l == nil || user == "" {
		return
	}
	t := l.of
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := t.byUser[user][l]; known {
		return
	}
	if t.byUser == nil {
		t.byUser = make(map[string]map[*login]struct{})
	}
	if t.byUser[user] == nil {
		t.byUser[user] = make(map[*login]struct{})
	}
	t.byUser[user][l] = struct{}{}
	l.users = append(l.users, user)

	switch ended := t.ended[user]; {
	case ended.After(l.arrived):
		l.end()
	case l.arrived.Sub(ended) < loginDelay: // the middleware may have checked the old login or a new one
		time.AfterFunc(time.Until(ended.Add(loginDelay)), l.end)
	}
}

func (l *login) forget() {
	t := l.of
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, user := range l.users {
		delete(t.byUser[user], l)
		if len(t.byUser[user]) == 0 {
			delete(t.byUser, user)
		}
	}
}
