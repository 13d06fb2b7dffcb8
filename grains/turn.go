package grains

import (
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// View is passed to a handler that reads, beside state and request. It is valid
// until the handler returns.
type View struct {
	of, key string
	turn    *kind.Turn
	call    uint64 // see kind.Outside
}

// Key returns the grain's key.
func (v *View) Key() string { return v.key }

// Now returns the time, to the millisecond. For one grain it never goes back,
// also over restarts and moves.
func (v *View) Now() time.Time { return time.UnixMilli(v.turn.Seen()) }

// Log returns the node's logger, with kind and key as attributes.
func (v *View) Log() *slog.Logger {
	return v.turn.Log().With(slog.String("kind", v.of), slog.String("key", v.key))
}

// Turn is passed to a handler that writes, beside state and request. It is valid
// until the handler returns. It is no context: a handler does no I/O and calls no
// other grain, since all grains of its shard wait for it. What it sends by
// [WriteMethod.Send] leaves when the turn is durable; nothing leaves where the handler
// returns an error.
type Turn struct {
	View
	effects

	lent any // see method.decode
}

// AnyTurn is a [*Turn] or a [*SlowTurn].
type AnyTurn interface {
	Key() string
	Now() time.Time
	Log() *slog.Logger
	ID() string
	Due() time.Time
	Cancel(name string)
	Delete()
	more() *effects
}

// effects are the messages, reminders and deletion that a turn asks for. They belong to
// the handler until it has returned.
type effects struct {
	stored   string // the name under which the store has the kind
	identity kind.Identity
	id       string // of identity, once it was asked for
	due      int64
	deleted  bool
	sent     []kind.Message
	bytes    int   // of sent
	wrong    error // why a message cannot be sent
	// shared guards id and the fields after due if the turn is a SlowTurn. It is nil otherwise.
	shared *sync.Mutex
}

func (e *effects) lock() {
	if e.shared != nil {
		e.shared.Lock()
	}
}

func (e *effects) unlock() {
	if e.shared != nil {
		e.shared.Unlock()
	}
}

func (e *effects) more() *effects { return e }

// begin forgets the last turn.
func (e *effects) begin(t *kind.Turn, stored string) {
	e.stored, e.identity, e.due = stored, t.Identity, t.Due
	if e.id != "" || e.deleted || e.wrong != nil || len(e.sent) > 0 {
		clear(e.sent)
		e.id, e.deleted, e.wrong, e.sent, e.bytes = "", false, nil, e.sent[:0], 0
	}
}

// Delete removes the grain when the handler returns without an error, whatever is
// in its state then. It cancels the grain's reminders, even those that are due or that
// this turn has set. Messages sent without [After] or [At] still arrive.
func (e *effects) Delete() {
	e.lock()
	defer e.unlock()
	e.deleted = true
}

// Cancel cancels the message that the grain has sent under a name, by [Named], unless
// that has left for another grain or was applied. No message has the empty name.
func (e *effects) Cancel(name string) {
	e.lock()
	defer e.unlock()
	if name != "" {
		e.sent = append(e.sent, kind.Message{Name: name, Cancel: true})
	}
}

// ID returns 26 letters and digits that belong to this call or message alone: every
// repeat of it has the same, also after a crash or a move, and no other in any cluster.
// Other systems take it as an idempotency key. It is the default owner of locks that
// the turn acquires.
func (t *Turn) ID() string {
	t.lock()
	defer t.unlock()
	if t.id == "" {
		if t.identity.Of == "" {
			t.identity = t.turn.Unnamed()
		}
		t.id = t.identity.ID(t.turn.Cluster(), t.stored, t.key)
	}
	return t.id
}

// Due returns the time that the message was sent to leave at, by [After] or [At]. It
// arrives at that time or later. For calls, and messages that left at once, it is Now.
func (t *Turn) Due() time.Time {
	if t.due == 0 {
		return t.Now()
	}
	return time.UnixMilli(t.due)
}

// face returns the turn as handlers see it. A shard has one, since it runs one
// turn at a time.
func face(t *kind.Turn, of, stored Name) *Turn {
	seen, ok := t.Face.(*Turn)
	if !ok {
		seen = new(Turn)
		t.Face = seen
	}
	seen.of, seen.key, seen.turn = string(of), t.Key(), t
	seen.effects.begin(t, string(stored))
	return seen
}

// begin and end stand around a handler, which perhaps never returns: then the shard goes on without it,
// and so nothing of the shard may be used between begin and end.
func (t *Turn) begin() {
	if out := t.turn.Outside; out != nil {
		t.call = out.Begin()
	}
}

func (t *Turn) end() {
	if out := t.turn.Outside; out != nil {
		out.End(t.call)
	}
}
