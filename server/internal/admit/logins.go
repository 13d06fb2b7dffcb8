package admit

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/callinfo"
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
	// endTimeout is how long End waits for calls to be withdrawn. Other nodes wait longer for its result.
	endTimeout = 2 * time.Second
)

// ErrLoginDue ends a stream or a waiting call whose login has to be checked again. Clients resume a stream after STOPPING.
var ErrLoginDue = failure.New(failure.Stopping, "the request has ended so that its login can be checked again; connect again to resume it")

var errStillAtOwner = failure.New(failure.Unreachable, "a waiting call of the user has not been withdrawn from its grain within %v", endTimeout)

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

// login is one streamed response, or one call that may wait.
type login struct {
	of       *Logins
	arrived  time.Time
	expires  bool
	cancel   context.CancelCauseFunc
	users    []string      // an interceptor may name another user than the middleware
	exempt   atomic.Bool   // see NoStream
	returned chan struct{} // is closed when the call has returned; nil for a stream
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

// HasLogin reports whether ctx is derived from a result of [Logins.Begin].
func HasLogin(ctx context.Context) bool { return ctx.Value(loginKey{}) != nil }

// Begin returns the context of a streamed response, which End cancels with ErrLoginDue. If expires is set,
// that also happens within a minute. The caller must call done when the response has ended.
func (t *Logins) Begin(ctx context.Context, expires bool) (_ context.Context, done func()) {
	return t.begin(ctx, &login{expires: expires})
}

// BeginWait is like Begin for a call that may wait. End also waits for its done.
func (t *Logins) BeginWait(ctx context.Context) (_ context.Context, done func()) {
	return t.begin(ctx, &login{returned: make(chan struct{})})
}

func (t *Logins) begin(ctx context.Context, l *login) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	l.of = t
	l.arrived = time.Now()
	l.cancel = cancel
	l.name(callinfo.From(ctx).UserName())
	timer := time.AfterFunc(trustPeriod(), l.end)
	if !l.expires {
		timer.Stop()
	}
	return context.WithValue(ctx, loginKey{}, l), func() {
		timer.Stop()
		cancel(nil)
		l.forget()
		if l.returned != nil {
			close(l.returned)
		}
	}
}

// End ends the streams and the waiting calls of a user. It does not wait for their clients, but it waits until the
// calls have returned, so that they take nothing that is written afterwards.
func (t *Logins) End(user string) error {
	timer := time.NewTimer(endTimeout)
	defer timer.Stop()
	for _, call := range t.cancelAll(user) {
		select {
		case <-call.returned:
		case <-timer.C:
			return errStillAtOwner
		}
	}
	return nil
}

// cancelAll ends the logins of a user, and returns those of calls.
func (t *Logins) cancelAll(user string) (calls []*login) {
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
		if l.returned != nil {
			calls = append(calls, l)
		}
	}
	return calls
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
